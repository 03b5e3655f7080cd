//! SVG plots of latency and throughput.

use std::path::Path;

use hdrhistogram::Histogram;
use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::*;

const FONT: (&str, u32) = ("sans-serif", 18);
const SIZE: (u32, u32) = (900, 540);
const LEGEND_ROW_HEIGHT: usize = 26;
/// The width of a character of the legend, at most.
const LEGEND_CHAR_WIDTH: usize = 9;
const LEGEND_MARGIN: usize = 50;
/// These remain distinct with red-green color blindness.
const COLORS: [RGBColor; 6] = [
    RGBColor(0, 114, 178),
    RGBColor(230, 159, 0),
    BLACK,
    RGBColor(86, 180, 233),
    RGBColor(204, 121, 167),
    RGBColor(0, 158, 115),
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
pub(crate) fn has_samples_for(histogram: &Histogram<u64>, percentile: f64) -> bool {
    percentile <= 50.0 || histogram.len() as f64 * (100.0 - percentile) / 100.0 >= 10.0
}

/// Plots latency by percentile, both on logarithmic scales.
pub fn latency(
    path: &Path,
    title: &str,
    curves: &[(String, Histogram<u64>)],
) -> Result<(), String> {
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
    draw(path, title, "percentile", "latency, ms", &lines, &label)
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
    draw(
        path,
        title,
        "connections",
        "requests per second",
        &lines,
        &|x| format!("{x:.0}"),
    )
}

fn draw(
    path: &Path,
    title: &str,
    x_name: &str,
    y_name: &str,
    lines: &[(&str, Vec<(f64, f64)>)],
    x_label: &dyn Fn(&f64) -> String,
) -> Result<(), String> {
    let all = || lines.iter().flat_map(|(_, points)| points.iter());
    let bound = |pick: fn(&(f64, f64)) -> f64, over: fn(f64, f64) -> f64, start: f64| {
        all().map(pick).fold(start, over)
    };
    let x = bound(|p| p.0, f64::min, f64::INFINITY)..bound(|p| p.0, f64::max, 1.0);
    let y = bound(|p| p.1, f64::min, f64::INFINITY) * 0.8..bound(|p| p.1, f64::max, 0.001) * 1.25;
    if !(x.start < x.end && y.start < y.end) {
        return Ok(());
    }
    let axes = (x.log_scale(), y.log_scale());
    let svg = render(title, (x_name, y_name), axes, lines, x_label).map_err(|e| e.to_string())?;
    std::fs::write(path, svg).map_err(|e| e.to_string())
}

/// A named line of points.
pub(crate) type Line<'a> = (&'a str, Vec<(f64, f64)>);

/// The largest coordinates of `lines`.
fn extent(lines: &[Line<'_>]) -> (f64, f64) {
    let points = lines.iter().flat_map(|(_, points)| points);
    points.fold((1.0, 1.0), |(x, y), point| (point.0.max(x), point.1.max(y)))
}

/// The SVG of latency in milliseconds against requests per second.
pub(crate) fn by_load(title: &str, lines: &[Line<'_>]) -> anyhow::Result<String> {
    let (x, y) = extent(lines);
    let points = lines.iter().flat_map(|(_, points)| points);
    let lowest = points.map(|(_, y)| y.max(0.01)).fold(y, f64::min);
    let axes = (0.0..x * 1.05, (lowest / 3.0..y * 3.0).log_scale());
    render(
        title,
        ("offered requests per second", "latency, ms"),
        axes,
        lines,
        &|x| format!("{x:.0}"),
    )
}

/// The SVG of hooks per second against cores.
pub(crate) fn by_cores(lines: &[Line<'_>]) -> anyhow::Result<String> {
    let (x, y) = extent(lines);
    let whole = |x: &f64| {
        if (x - x.round()).abs() < 1e-6 {
            format!("{x:.0}")
        } else {
            String::new()
        }
    };
    let names = ("cores", "hooks accepted and delivered per second");
    render(
        "Throughput by cores",
        names,
        (0.0..x * 1.05, 0.0..y * 1.2),
        lines,
        &whole,
    )
}

/// The SVG of waiting hooks against the seconds since a fault began.
pub(crate) fn backlog(title: &str, lines: &[Line<'_>]) -> anyhow::Result<String> {
    let (x, y) = extent(lines);
    let names = ("seconds since the fault began", "waiting hooks");
    render(title, names, (0.0..x, 0.0..y * 1.1), lines, &|x| {
        format!("{x:.0}")
    })
}

fn render<X, Y>(
    title: &str,
    (x_name, y_name): (&str, &str),
    (x, y): (X, Y),
    lines: &[Line<'_>],
    x_label: &dyn Fn(&f64) -> String,
) -> anyhow::Result<String>
where
    X: AsRangedCoord<Value = f64, CoordDescType: ValueFormatter<f64>>,
    Y: AsRangedCoord<Value = f64, CoordDescType: ValueFormatter<f64>>,
{
    // The legend is below the axes, where it covers no point.
    let longest = lines.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let column_width = LEGEND_MARGIN + longest * LEGEND_CHAR_WIDTH;
    let columns = ((SIZE.0 as usize - LEGEND_MARGIN) / column_width).max(1);
    let legend_height = (lines.len().div_ceil(columns) + 1) * LEGEND_ROW_HEIGHT;
    let size = (SIZE.0, SIZE.1 + legend_height as u32);
    let mut svg = String::new();
    {
        let root = SVGBackend::with_string(&mut svg, size).into_drawing_area();
        root.fill(&WHITE)?;
        let (axes, legend) = root.split_vertically(SIZE.1);
        let mut chart = ChartBuilder::on(&axes)
            .caption(title, ("sans-serif", 26))
            .margin(16)
            .margin_right(36)
            .x_label_area_size(50)
            .y_label_area_size(90)
            .build_cartesian_2d(x, y)?;
        chart
            .configure_mesh()
            .light_line_style(TRANSPARENT)
            .label_style(FONT)
            .x_desc(x_name)
            .y_desc(y_name)
            .x_label_formatter(&|v| x_label(v))
            .y_label_formatter(&|v| (*v as f32).to_string())
            .draw()?;
        for (index, (name, points)) in lines.iter().enumerate() {
            let color = COLORS
                .get(index)
                .map_or(Palette99::pick(index).to_rgba(), Color::to_rgba);
            let style = color.filled().stroke_width(2);
            let marker = if points.len() < 20 { 3 } else { 0 };
            chart.draw_series(LineSeries::new(points.iter().copied(), style).point_size(marker))?;
            let x = (LEGEND_MARGIN + index % columns * column_width) as i32;
            let y = (index / columns * LEGEND_ROW_HEIGHT) as i32;
            legend.draw(&PathElement::new([(x, y + 7), (x + 24, y + 7)], style))?;
            legend.draw(&Text::new(*name, (x + 30, y), FONT))?;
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
