//! SVG plots of latency and throughput.

use std::path::Path;

use hdrhistogram::{Counter, Histogram};
use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::*;

const FONT: (&str, u32) = ("sans-serif", 18);
const SIZE: (u32, u32) = (900, 540);
/// The size of a plot on the page of `report`.
pub(crate) const SMALL: (u32, u32) = (760, 400);
const LEGEND_ROW_HEIGHT: usize = 26;
/// The width of a character of the legend, at most.
const LEGEND_CHAR_WIDTH: usize = 9;
const LEGEND_MARGIN: usize = 50;
/// These remain distinct with red-green color blindness.
const COLORS: [RGBColor; 8] = [
    RGBColor(0, 114, 178),
    RGBColor(230, 159, 0),
    BLACK,
    RGBColor(86, 180, 233),
    RGBColor(204, 121, 167),
    RGBColor(0, 158, 115),
    RGBColor(150, 150, 150),
    RGBColor(213, 94, 0),
];
const PERCENTILES: [f64; 14] = [
    0.0, 10.0, 25.0, 50.0, 75.0, 90.0, 95.0, 98.0, 99.0, 99.5, 99.9, 99.95, 99.99, 100.0,
];

/// Converts a histogram of nanoseconds to (percentile, microseconds) points, up to p99.99 and the maximum.
pub fn percentile_points(histogram: &Histogram<u64>) -> Vec<(f64, f64)> {
    PERCENTILES
        .iter()
        .map(|p| (*p, histogram.value_at_quantile(p / 100.0) as f64 / 1000.0))
        .collect()
}

/// Whether at least ten samples lie above a percentile. The median is always plotted.
pub(crate) fn has_samples_for<C: Counter>(histogram: &Histogram<C>, percentile: f64) -> bool {
    // The margin is for rounding: 100 - 99.9 is slightly less than 0.1.
    percentile <= 50.0 || histogram.len() as f64 * (100.0 - percentile) / 100.0 >= 10.0 - 1e-6
}

/// Plots latency by percentile, both on logarithmic scales.
pub fn latency(
    path: &Path,
    title: &str,
    curves: &[(String, Histogram<u64>)],
) -> Result<(), String> {
    save(path, by_percentile(title, curves, SIZE))
}

/// The SVG of [`latency`], unless there is nothing to draw.
pub(crate) fn by_percentile(
    title: &str,
    curves: &[(String, Histogram<u64>)],
    size: (u32, u32),
) -> anyhow::Result<Option<String>> {
    // x = 1 / (1 - quantile): 1, 10 (p90), 100 (p99), ... 10,000 (p99.99).
    let lines: Vec<(&str, Vec<(f64, f64)>)> = curves
        .iter()
        .filter(|(_, histogram)| !histogram.is_empty())
        .map(|(name, histogram)| {
            let points = (0..=80)
                .map(|step| 10f64.powf(f64::from(step) / 20.0))
                .filter(|x| has_samples_for(histogram, 100.0 - 100.0 / x))
                .map(|x| {
                    (
                        x,
                        (histogram.value_at_quantile(1.0 - 1.0 / x) as f64 / 1e6).max(1e-4),
                    )
                })
                .collect();
            (name.as_str(), points)
        })
        .collect();
    let label = |x: &f64| match x.round() as u64 {
        1 => "p0".to_owned(),
        10 => "p90".to_owned(),
        100 => "p99".to_owned(),
        1000 => "p99.9".to_owned(),
        10_000 => "p99.99".to_owned(),
        _ => String::new(),
    };
    logarithmic(
        &Frame {
            size,
            ..Frame::new(title, "percentile", "latency, ms")
        },
        &lines,
        &label,
    )
}

/// Plots requests per second by connection count.
pub fn throughput(
    path: &Path,
    title: &str,
    lines: &[(String, Vec<(f64, f64)>)],
) -> Result<(), String> {
    let lines: Vec<(&str, Vec<(f64, f64)>)> = lines
        .iter()
        .map(|(name, points)| {
            (
                name.as_str(),
                points.iter().map(|(x, y)| (*x, y.max(1.0))).collect(),
            )
        })
        .collect();
    let frame = Frame::new(title, "connections", "requests per second");
    save(path, logarithmic(&frame, &lines, &whole))
}

fn save(path: &Path, svg: anyhow::Result<Option<String>>) -> Result<(), String> {
    match svg.map_err(|e| e.to_string())? {
        Some(svg) => std::fs::write(path, svg).map_err(|e| e.to_string()),
        None => Ok(()),
    }
}

fn logarithmic(
    frame: &Frame<'_>,
    lines: &[Line<'_>],
    x_label: &dyn Fn(&f64) -> String,
) -> anyhow::Result<Option<String>> {
    let all = || lines.iter().flat_map(|(_, points)| points.iter());
    let bound = |pick: fn(&(f64, f64)) -> f64, over: fn(f64, f64) -> f64, start: f64| {
        all().map(pick).fold(start, over)
    };
    let x = bound(|p| p.0, f64::min, f64::INFINITY)..bound(|p| p.0, f64::max, 1.0);
    let y = bound(|p| p.1, f64::min, f64::INFINITY) * 0.8..bound(|p| p.1, f64::max, 0.001) * 1.25;
    if !(x.start < x.end && y.start < y.end) {
        return Ok(None);
    }
    render(frame, (x.log_scale(), y.log_scale()), lines, x_label).map(Some)
}

/// A named line of points. One without points keeps its colour, but is left out of the legend.
pub(crate) type Line<'a> = (&'a str, Vec<(f64, f64)>);

/// The name of a kind of event, and the x of each.
pub(crate) type Marks<'a> = (&'a str, Vec<f64>);

/// What a plot has besides its lines.
struct Frame<'a> {
    title: &'a str,
    x_name: &'a str,
    y_name: &'a str,
    /// Without the legend.
    size: (u32, u32),
    /// Rows of triangles below the top of the plot.
    marks: &'a [Marks<'a>],
}

impl<'a> Frame<'a> {
    fn new(title: &'a str, x_name: &'a str, y_name: &'a str) -> Frame<'a> {
        Frame {
            title,
            x_name,
            y_name,
            size: SIZE,
            marks: &[],
        }
    }
}

/// Labels only whole numbers.
fn whole(x: &f64) -> String {
    match (x - x.round()).abs() < 1e-6 {
        true => format!("{x:.0}"),
        false => String::new(),
    }
}

/// The largest coordinates of `lines`.
fn extent(lines: &[Line<'_>]) -> (f64, f64) {
    let points = lines.iter().flat_map(|(_, points)| points);
    points.fold((1.0, 1.0), |(x, y), point| (point.0.max(x), point.1.max(y)))
}

/// The SVG of latencies in milliseconds against seconds, on a logarithmic scale.
pub(crate) fn latency_over_time(
    title: &str,
    lines: &[Line<'_>],
    marks: &[Marks<'_>],
) -> anyhow::Result<String> {
    let (x, y) = extent(lines);
    let points = lines.iter().flat_map(|(_, points)| points);
    let lowest = points.map(|(_, y)| y.max(0.001)).fold(y, f64::min);
    let frame = Frame {
        size: SMALL,
        marks,
        ..Frame::new(title, "seconds", "latency, ms")
    };
    // The top fifth is for the marks.
    let top = y * (y / lowest).max(4.0).powf(0.25);
    render(
        &frame,
        (0.0..x, (lowest / 1.5..top).log_scale()),
        lines,
        &whole,
    )
}

/// The SVG of any values against seconds.
pub(crate) fn over_time(title: &str, y_name: &str, lines: &[Line<'_>]) -> anyhow::Result<String> {
    let (x, y) = extent(lines);
    let frame = Frame {
        size: SMALL,
        ..Frame::new(title, "seconds", y_name)
    };
    render(&frame, (0.0..x, 0.0..y * 1.1), lines, &whole)
}

/// The SVG of hooks per second against cores.
pub(crate) fn by_cores(lines: &[Line<'_>]) -> anyhow::Result<String> {
    let (x, y) = extent(lines);
    let frame = Frame {
        size: SMALL,
        ..Frame::new("Highest rate by cores", "cores", "hooks per second")
    };
    render(&frame, (0.0..x * 1.05, 0.0..y * 1.2), lines, &whole)
}

/// The SVG of waiting hooks against the seconds since a fault began.
pub(crate) fn backlog(title: &str, lines: &[Line<'_>]) -> anyhow::Result<String> {
    let (x, y) = extent(lines);
    let frame = Frame::new(title, "seconds since the fault began", "waiting hooks");
    render(&frame, (0.0..x, 0.0..y * 1.1), lines, &whole)
}

fn color(index: usize) -> RGBAColor {
    COLORS
        .get(index)
        .map_or(Palette99::pick(index).to_rgba(), Color::to_rgba)
}

fn render<X, Y>(
    frame: &Frame<'_>,
    (x, y): (X, Y),
    lines: &[Line<'_>],
    x_label: &dyn Fn(&f64) -> String,
) -> anyhow::Result<String>
where
    X: AsRangedCoord<Value = f64, CoordDescType: ValueFormatter<f64>>,
    Y: AsRangedCoord<Value = f64, CoordDescType: ValueFormatter<f64>>,
{
    // The legend is below the axes, where it covers no point.
    let Frame {
        title,
        x_name,
        y_name,
        size: (width, height),
        marks,
    } = *frame;
    let of_lines = lines.iter().map(|(name, points)| (*name, points.len()));
    let of_marks = marks.iter().map(|(name, times)| (*name, times.len()));
    let entries = of_lines
        .chain(of_marks)
        .enumerate()
        .filter(|(_, (_, points))| *points > 0);
    let entries = Vec::from_iter(entries.map(|(index, (name, _))| (index, name)));
    let longest = entries
        .iter()
        .map(|(_, name)| name.len())
        .max()
        .unwrap_or(0);
    let column_width = LEGEND_MARGIN + longest * LEGEND_CHAR_WIDTH;
    let columns = ((width as usize - LEGEND_MARGIN) / column_width).max(1);
    let legend_height = entries.len().div_ceil(columns) * LEGEND_ROW_HEIGHT + 8;
    let size = (width, height + legend_height as u32);
    let mut svg = String::new();
    {
        let root = SVGBackend::with_string(&mut svg, size).into_drawing_area();
        root.fill(&WHITE)?;
        let (axes, legend) = root.split_vertically(height);
        let mut chart = ChartBuilder::on(&axes)
            .caption(title, ("sans-serif", 26))
            .margin(16)
            .margin_right(36)
            .x_label_area_size(50)
            .y_label_area_size(90)
            .build_cartesian_2d(x, y)?;
        let top = chart.y_range().end;
        let is_logarithmic = chart.y_range().start > 0.0;
        let y_label = |y: &f64| {
            let text = (*y as f32).to_string();
            // On a logarithmic axis, the labels of all digits would overlap.
            match is_logarithmic && text.contains(['4', '6', '7', '8', '9']) {
                true => String::new(),
                false => text,
            }
        };
        chart
            .configure_mesh()
            .light_line_style(TRANSPARENT)
            .label_style(FONT)
            .x_desc(x_name)
            .y_desc(y_name)
            .x_label_formatter(&|v| x_label(v))
            .y_label_formatter(&y_label)
            .draw()?;
        let style = |index| color(index).filled().stroke_width(2);
        for (index, (_, points)) in lines.iter().enumerate() {
            let marker = if points.len() < 20 && marks.is_empty() {
                3
            } else {
                0
            };
            chart.draw_series(
                LineSeries::new(points.iter().copied(), style(index)).point_size(marker),
            )?;
        }
        for (row, (_, times)) in marks.iter().enumerate() {
            let triangle =
                || TriangleMarker::new((0, 8 + 14 * row as i32), 6, style(lines.len() + row));
            chart.draw_series(
                times
                    .iter()
                    .map(|&x| EmptyElement::at((x, top)) + triangle()),
            )?;
        }
        for (place, (index, name)) in entries.into_iter().enumerate() {
            let x = (LEGEND_MARGIN + place % columns * column_width) as i32;
            let y = (place / columns * LEGEND_ROW_HEIGHT) as i32;
            match index < lines.len() {
                true => legend.draw(&PathElement::new(
                    [(x, y + 7), (x + 24, y + 7)],
                    style(index),
                ))?,
                false => legend.draw(&TriangleMarker::new((x + 12, y + 8), 6, style(index)))?,
            }
            legend.draw(&Text::new(name, (x + 30, y), FONT))?;
        }
        root.present()?;
    }
    Ok(svg)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_axis_of_cores_has_every_count() {
        let svg = by_cores(&[("disk", vec![(1.0, 9_000.0), (2.0, 17_000.0)])]).unwrap();
        assert!(
            svg.contains(">\n1\n</text>") && svg.contains(">\n2\n</text>"),
            "{svg}"
        );
    }

    #[test]
    fn a_plot_is_an_svg_with_every_name() {
        let dir = std::env::temp_dir().join(format!("ankusa-plot-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let mut histogram = crate::load::new_histogram();
        for us in 1..=1000 {
            histogram.record_n(us * 1000, 100).unwrap();
        }
        let path = dir.join("latency.svg");
        latency(
            &path,
            "a title",
            &[
                ("one".to_owned(), histogram.clone()),
                ("two".to_owned(), histogram),
            ],
        )
        .unwrap();
        let svg = std::fs::read_to_string(&path).unwrap();
        for part in ["<svg", "a title", "one", "two", "p99.9"] {
            assert!(svg.contains(part), "{part} is missing");
        }
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
