//! Writes the page of `report`, and each of its plots as a file.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Result, anyhow};
use hdrhistogram::Histogram;

use super::advice::Scaling;
use super::modes::{Mode, NODE};
use crate::load::new_histogram;
use crate::pipeline::ack_times::PARTS;
use crate::pipeline::latency::{DEVICE_SYNC, Series};
use crate::plot::{self, Line};
use crate::report::{Figure, Report, Summary};

const METHOD: &str = include_str!("method.html");

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

/// The main results, as sentences.
pub(super) fn conclusions(modes: &[Mode], cores: &[Scaling]) -> Vec<String> {
    let of_mode = |mode: &Mode| {
        let rate = mode.middle_rate();
        let node = mode.find(NODE, rate)?;
        let on_broker = mode.broker_bytes.map_or(String::new(), |bytes| {
            format!(" Each replica on the brokers stores {bytes:.0} bytes per hook.")
        });
        Some(format!(
            "{}, with default settings: one core accepts and delivers {:.0} hooks per second, of {} bytes on average.{on_broker} At {rate} per second, the median \
             acknowledgement takes {:.2} ms, and the 99th percentile {:.1} ms. The {} alone has a median of {:.2} ms.",
            mode.name,
            mode.limit,
            mode.body_bytes,
            Summary::of(&node.ms(50.0)).median,
            node.pooled_ms(99.0),
            mode.floor,
            Summary::of(&mode.find(mode.floor, rate)?.ms(50.0)).median,
        ))
    };
    let by_cores = cores.iter().filter_map(Scaling::advice);
    modes.iter().filter_map(of_mode).chain(by_cores).collect()
}

pub(super) fn page(
    dir: &Path,
    report: &Report,
    modes: &[Mode],
    cores: &[Scaling],
) -> Result<String> {
    let facts = report.json();
    let mut page = include_str!("head.html").to_owned();
    page += "<h2>Conclusions</h2>\n";
    for line in conclusions(modes, cores) {
        writeln!(page, "<p>{}</p>", escape(&line))?;
    }
    for warning in facts["warnings"].as_array().into_iter().flatten() {
        let text = escape(warning.as_str().unwrap_or_default());
        writeln!(page, "<p class=warning>Warning: {text}</p>")?;
    }
    let line = |scaling: &Scaling| {
        let points = scaling
            .points
            .iter()
            .map(|point| (point.cores as f64, point.rate));
        (scaling.name, points.collect())
    };
    let by_cores = plot::by_cores(&Vec::from_iter(cores.iter().map(line)))?;
    std::fs::write(dir.join("cores.svg"), &by_cores)?;
    let table = cores_table(cores)?;
    writeln!(
        page,
        "<h2>The settings of init, by number of cores</h2>\n{table}{by_cores}"
    )?;
    for mode in modes {
        writeln!(
            page,
            "<h2>One core with default settings: {}</h2>",
            mode.name
        )?;
        page += &load_plots(dir, mode)?;
        page += &percentile_plots(dir, mode)?;
        page += &parts_table(mode)?;
    }
    let figures = figures_table(report.figures())?;
    let details = escape(&format!(
        "{:#}\n{:#}\n{:#}",
        facts["host"], facts["settings"], facts["more"]
    ));
    writeln!(
        page,
        "{METHOD}{figures}<h2>Host and settings</h2>\n<pre>{details}</pre>"
    )?;
    Ok(page)
}

fn cores_table(cores: &[Scaling]) -> Result<String> {
    let mut table = "<table><tr><th><th><th colspan=4>At full load<th colspan=4>At half of that rate\n\
         <tr><th>Mode<th>Cores<th>Hooks per second<th>Cores, µs per hook<th>Background threads, µs per hook<th>Limited by\
         <th>Hooks per second<th>p50, ms<th>p99, ms<th>p99.9, ms\n"
        .to_owned();
    for scaling in cores {
        for point in &scaling.points {
            let cell = |ms: Option<f64>| ms.map_or("–".into(), |ms| format!("{ms:.2}"));
            writeln!(
                table,
                "<tr><td>{}<td>{}<td>{:.0}<td>{:.0}<td>{:.0}<td>{}<td>{:.0}<td>{}",
                scaling.name,
                point.cores,
                point.rate,
                point.cores_us,
                point.background_us,
                point.limit.name(),
                point.rate / 2.0,
                point.latency_ms.map(cell).join("<td>"),
            )?;
        }
    }
    Ok(table + "</table>\n")
}

fn pooled<'a>(all: impl IntoIterator<Item = &'a Series>) -> Histogram<u64> {
    let mut sum = new_histogram();
    for round in all.into_iter().flat_map(|series| &series.rounds) {
        sum += round;
    }
    sum
}

fn load_plots(dir: &Path, mode: &Mode) -> Result<String> {
    let mut svg = String::new();
    for percentile in [50.0, 99.0, 99.9, 99.99] {
        let mut lines: Vec<Line<'_>> = Vec::new();
        for series in &mode.series {
            if !plot::has_samples_for(&pooled([series]), percentile) {
                continue;
            }
            let point = (series.rate.into(), series.pooled_ms(percentile));
            match lines.iter_mut().find(|(name, _)| *name == series.name) {
                Some((_, points)) => points.push(point),
                None => lines.push((&series.name, vec![point])),
            }
        }
        if lines.iter().all(|(name, _)| *name != NODE) {
            continue;
        }
        let title = format!("{}: ack latency by offered load, p{percentile}", mode.name);
        let plot = plot::by_load(&title, &lines)?;
        std::fs::write(
            dir.join(format!("{}load-p{percentile}.svg", mode.file_prefix)),
            &plot,
        )?;
        svg += &plot;
    }
    Ok(svg)
}

fn percentile_plots(dir: &Path, mode: &Mode) -> Result<String> {
    let draw = |file: &str, title: &str, curves: &[(String, Histogram<u64>)]| -> Result<String> {
        let path = dir.join(format!("{}{file}.svg", mode.file_prefix));
        plot::latency(&path, title, curves).map_err(|message| anyhow!(message))?;
        Ok(std::fs::read_to_string(path)?)
    };
    let rate = mode.middle_rate();
    let curves = [NODE, mode.floor].map(|name| (name.to_owned(), pooled(mode.find(name, rate))));
    let title = format!(
        "{}: ack latency by percentile, {rate} hooks per second",
        mode.name
    );
    let mut svg = draw("acks", &title, &curves)?;
    let syncs = pooled(
        mode.series
            .iter()
            .filter(|series| series.name == DEVICE_SYNC),
    );
    if !syncs.is_empty() {
        let curves = [("4 KiB write and fdatasync".into(), syncs)];
        svg += &draw("sync", "Sync latency of the disk", &curves)?;
    }
    Ok(svg)
}

fn parts_table(mode: &Mode) -> Result<String> {
    let mut table = format!(
        "<h3>Where an acknowledgement's time goes: means in ms</h3>\n\
         <table><tr><th>Hooks per second<th>At the sender<th>{}\n",
        PARTS.map(|(name, _)| name).join("<th>")
    );
    for series in mode.series.iter().filter(|series| series.name == NODE) {
        let cell = |ms: Option<f64>| ms.map_or("–".into(), |ms| format!("{ms:.2}"));
        let parts = series.times.means_ms().map(cell).join("<td>");
        let total_ms = pooled([series]).mean() / 1e6;
        writeln!(table, "<tr><td>{}<td>{total_ms:.2}<td>{parts}", series.rate)?;
    }
    Ok(table + "</table>\n")
}

fn figures_table(figures: &[Figure]) -> Result<String> {
    let mut table =
        "<h2>Figures</h2>\n<table><tr><th>Figure<th>Median<th>Minimum<th>Maximum<th>Unit\n"
            .to_owned();
    for figure in figures {
        let digits = if figure.median < 1000.0 { 2 } else { 0 };
        let values =
            [figure.median, figure.min, figure.max].map(|value| format!("{value:.digits$}"));
        writeln!(
            table,
            "<tr><td>{}<td>{}<td>{}",
            escape(&figure.name),
            values.join("<td>"),
            figure.unit
        )?;
    }
    Ok(table + "</table>\n")
}
