//! The HTML page of a report: the verdict, the plots, one table and the set-up. No I/O.

use anyhow::Result;
use hdrhistogram::Histogram;

use super::plots::{self, PERCENTILES};
use super::search::{Search, Trial};
use super::{Outcome, text};
use crate::plot::has_samples_for;

/// Every string is plain text, except the plots.
pub(super) struct Page {
    pub(super) outcome: Outcome,
    pub(super) headline: String,
    pub(super) findings: Vec<String>,
    /// SVG documents.
    pub(super) plots: Vec<String>,
    pub(super) header: Vec<&'static str>,
    pub(super) rows: Vec<Vec<String>>,
    pub(super) setup: String,
}

pub(super) fn of_search(search: &Search, setup: String) -> Result<Page> {
    let deciding = search.deciding();
    let row = |Trial { measured, verdict }: &Trial| {
        let mut row = vec![
            measured.cores.to_string(),
            format!(
                "{} of {:.0} s",
                text::phase(measured.phase),
                measured.seconds
            ),
            text::count(measured.rate),
        ];
        row.extend(latency_cells(&measured.acks));
        row.extend([
            text::percent(measured.busiest_core()),
            text::summary(verdict),
        ]);
        row
    };
    Ok(Page {
        outcome: (&deciding.verdict).into(),
        headline: text::headline(search),
        findings: text::findings(search),
        plots: plots::all(search.target, &deciding.measured)?,
        header: [
            &["Cores", "Run", "Acks per second"][..],
            &latency_header(),
            &["Busiest core", "Result"],
        ]
        .concat(),
        rows: search.trials.iter().map(row).collect(),
        setup,
    })
}

pub(super) fn latency_header() -> Vec<&'static str> {
    PERCENTILES
        .iter()
        .map(|(name, _)| *name)
        .chain(["Maximum"])
        .collect()
}

/// The cells below [`latency_header`]. A percentile with too few samples gets a dash.
pub(super) fn latency_cells(acks: &Histogram<u64>) -> Vec<String> {
    let cell = |percentile: f64, is_supported: bool| match is_supported && !acks.is_empty() {
        true => text::ms(acks.value_at_percentile(percentile) as f64 / 1e6),
        false => "–".to_owned(),
    };
    let cells =
        PERCENTILES.map(|(_, percentile)| cell(percentile, has_samples_for(acks, percentile)));
    cells.into_iter().chain([cell(100.0, true)]).collect()
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

impl Page {
    pub(super) fn html(&self, warnings: &[String]) -> String {
        let headline = escape(&self.headline);
        let mut html = include_str!("head.html").to_owned();
        html += &format!(
            "<title>{headline}</title>\n<h1 class={}>{headline}</h1>\n",
            self.outcome.word()
        );
        for finding in &self.findings {
            html += &format!("<p>{}</p>\n", escape(finding));
        }
        if !warnings.is_empty() {
            html += &format!(
                "<p class=warning>Warning: {}.</p>\n",
                escape(&warnings.join(". Warning: "))
            );
        }
        html += &format!("<div class=plots>{}</div>\n", self.plots.concat());
        html += &format!(
            "<div class=table><table>\n<tr><th>{}\n",
            self.header.join("<th>")
        );
        for row in &self.rows {
            assert_eq!(row.len(), self.header.len());
            let cells = Vec::from_iter(row.iter().map(|cell| escape(cell)));
            html += &format!("<tr><td>{}\n", cells.join("<td>"));
        }
        html + &format!(
            "</table></div>\n<footer>{} Latency counts from when a request was due. A percentile is shown only if ten \
             requests lie above it. All other figures are in <a href=report.json>report.json</a>.</footer>\n",
            escape(&self.setup)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::super::examples::{NAMES, search};
    use super::*;

    /// With `REPORT_EXAMPLES=DIR`, this also saves the pages, for a look in a browser.
    #[test]
    fn a_page_begins_with_its_verdict_and_recommends_only_when_it_knows() -> Result<()> {
        for name in NAMES {
            let search = search(&["fail-cores", name], true);
            let html = of_search(&search, "These measurements are constructed.".into())?.html(&[]);
            let (outcome, _) = name.split_once('-').unwrap_or((name, ""));
            let at = |text: &str| {
                html.find(text)
                    .unwrap_or_else(|| panic!("{name} lacks {text}"))
            };
            assert!(at(&format!("<h1 class={outcome}>")) < at("<svg") && at("<svg") < at("<table"));
            assert_eq!(
                html.contains("Set node.cores to 2."),
                outcome == "pass",
                "{name}"
            );
            assert_eq!(
                ["The limiting stage is", "The slowest stage was"].map(|text| html.contains(text)),
                [outcome == "fail", outcome == "pass"],
                "{name}"
            );
            if let Some(dir) = std::env::var_os("REPORT_EXAMPLES") {
                std::fs::write(
                    std::path::Path::new(&dir).join(format!("{name}.html")),
                    html,
                )?;
            }
        }
        Ok(())
    }

    #[test]
    fn text_from_outside_stays_text() -> Result<()> {
        let mut page = of_search(&search(&["pass"], true), "<script>".into())?;
        page.findings.push("<script>".into());
        let html = page.html(&["<script>".into()]);
        assert_eq!(html.matches("&lt;script>").count(), 3);
        assert!(!html.contains("<script"));
        Ok(())
    }
}
