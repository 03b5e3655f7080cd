"""Checks that the benchmarks page, its plots and the README show the data in bench/results."""

import dataclasses
import re
import unittest

import markup
import render
from results import REPOSITORY, RESULTS, Figure, load

MEASURED = re.compile(r"\d\s+(?:ms|µs|s|%|bytes|MiB|(?:hooks\s+)?per\s+second)(?!\w)")


class Published(unittest.TestCase):
    def test_the_files_match_the_data(self) -> None:
        for path, content in render.files(load(RESULTS)).items():
            with self.subTest(str(path.relative_to(REPOSITORY))):
                self.assertEqual(path.read_text("utf-8").split("\n"), content.split("\n"), "run bench/render")

    def test_other_data_changes_every_file(self) -> None:
        runs = load(RESULTS)
        for name, run in runs.items():
            doubled = {title: Figure(2 * figure.median, figure.unit) for title, figure in run.figures.items()}
            runs[name] = dataclasses.replace(run, figures=doubled)
        unchanged = [path.name for path, content in render.files(runs).items() if content == path.read_text("utf-8")]
        self.assertEqual(unchanged, [])

    def test_no_measured_figure_is_outside_the_regions(self) -> None:
        performance = render.README.read_text("utf-8").split("\n## Performance\n")[1].split("\n## ")[0]
        for text in (render.PAGE.read_text("utf-8"), performance):
            self.assertEqual(MEASURED.findall(render.REGION.sub("", text)), [])

    def test_the_data_has_no_absolute_path(self) -> None:
        for path in RESULTS.iterdir():
            self.assertNotRegex(path.read_text(), r'[\s"=]/\w', path.name)


class Rendering(unittest.TestCase):
    def test_only_the_content_of_a_region_is_replaced(self) -> None:
        text = "Before.\n\n<!-- bench/render: rate -->\n\n{}\n\n<!-- end -->\n\nAfter.\n"
        self.assertEqual(render.fill(text.format("old"), {"rate": ["new"]}), text.format("new"))

    def test_a_region_must_be_marked(self) -> None:
        with self.assertRaises(ValueError):
            render.fill("The markers are gone.\n", {"rate": ["new"]})

    def test_numbers_are_rounded(self) -> None:
        expected = {0: "0", 0.0912: "0.091", 0.2: "0.20", 2: "2.0", 9.96: "10", 78.4: "78", 99.7: "100", 479.2: "479", 12_649: "12,600"}
        self.assertEqual({value: markup.number(value) for value in expected}, expected)

    def test_a_polled_time_has_no_more_digits_than_its_interval(self) -> None:
        expected = {0.00095: "under 0.5 s", 1.02: "1 s", 2.46: "2.5 s", 24.7: "24 s"}
        self.assertEqual({value: markup.polled_seconds(Figure(value, "s"), 0.5) for value in expected}, expected)
