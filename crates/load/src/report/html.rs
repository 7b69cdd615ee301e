//! Renders a report as a self-contained HTML page.

use std::fmt::Write as _;

use pelton_metrics::Histogram;

use crate::render::{Curve, Plot, Scale, escape};
use crate::report::hgrm;
use crate::report::table;
use crate::report::{Part, Report};
use crate::timeline::Point;
use crate::units;

const STYLE: &str = "\
:root{color-scheme:light dark;--ink:#1d2733;--soft:#5b6875;--line:#d5dbe1;--paper:#fff;--bad:#b3261e;--warn:#b08900}\
@media(prefers-color-scheme:dark){:root{--ink:#e4e9ee;--soft:#98a4b0;--line:#36414c;--paper:#14191f;--bad:#ff8a80}}\
body{margin:2rem auto;max-width:60rem;padding:0 1rem;background:var(--paper);color:var(--ink);\
font:16px/1.5 system-ui,sans-serif}\
h1{font-size:1.5rem}h2{font-size:1.15rem;margin:2rem 0 .2rem}p{margin:.2rem 0}.soft{color:var(--soft)}\
.bad{color:var(--bad);font-weight:600}table{border-collapse:collapse;font-variant-numeric:tabular-nums;margin:.6rem 0}\
th,td{padding:.15rem .8rem .15rem 0;text-align:right;border-bottom:1px solid var(--line)}\
th{color:var(--soft);font-weight:500}th:first-child,td:first-child{text-align:left}\
.wide{overflow-x:auto}svg{width:100%;height:auto;margin:1rem 0}\
.warning{border-left:4px solid var(--warn);padding:.2rem .6rem;margin:.4rem 0}";

impl Report {
    /// Renders a page with the verdict and warnings first, then plots and all results.
    #[must_use]
    pub fn html(&self) -> String {
        let mut body = String::new();
        let facts = match &*self.target {
            "embedded" => format!(
                "embedded engine, {}",
                units::many(self.shards as u64, "shard")
            ),
            server => format!("server at {server}"),
        };
        for text in [facts].into_iter().chain(self.busy_text()) {
            let _ = write!(body, "<p class=soft>{}</p>", escape(&text));
        }
        body += &findings(&self.violations(), &self.warnings());
        for part in &self.parts {
            part_html(&mut body, part);
        }
        body += &inline(percentile_plot(&self.series()));
        body.push_str("<h2>Host</h2><div class=wide><table>");
        for (fact, value) in &self.host {
            let _ = write!(body, "<tr><td>{}<td>{}", escape(fact), escape(value));
        }
        body.push_str("</table></div>");
        page(&format!("pelton bench {}", self.scenario), &body)
    }

    fn series(&self) -> Vec<(String, &Histogram)> {
        let named = |part: &Part, label: &str| match self.parts.len() {
            1 => label.to_owned(),
            _ => format!("{}: {label}", part.name),
        };
        self.parts
            .iter()
            .flat_map(|part| {
                part.latencies()
                    .map(move |(label, histogram)| (named(part, label), histogram))
            })
            .collect()
    }
}

/// Wraps `body` in a page.
pub(crate) fn page(title: &str, body: &str) -> String {
    let title = escape(title);
    format!(
        "<!doctype html><html lang=en><meta charset=utf-8>\
         <meta name=viewport content=\"width=device-width,initial-scale=1\">\
         <title>{title}</title><style>{STYLE}</style><body><h1>{title}</h1>{body}</body></html>\n"
    )
}

/// Renders the verdict and the warnings.
pub(crate) fn findings(violations: &[String], warnings: &[String]) -> String {
    let mut html = String::new();
    if violations.is_empty() {
        html.push_str("<p>Nothing lost, duplicated or out of order; no permit overrun.</p>");
    }
    for violation in violations {
        let _ = write!(html, "<p class=bad>BROKEN: {}</p>", escape(violation));
    }
    for warning in warnings {
        let _ = write!(
            html,
            "<p class=warning><b>Warning:</b> {}</p>",
            escape(warning)
        );
    }
    html
}

/// Turns an SVG document into an element, which needs no namespace.
pub(crate) fn inline(svg: String) -> String {
    svg.replacen(" xmlns=\"http://www.w3.org/2000/svg\"", "", 1)
}

fn part_html(body: &mut String, part: &Part) {
    let _ = write!(
        body,
        "<h2>{}</h2><p>{}</p><p class=soft>{}</p>",
        escape(&part.name),
        escape(&part.title),
        escape(part.description)
    );
    body.extend(time_plots(&part.timeline).map(inline));
    if part.latencies().next().is_some() {
        body.push_str("<div class=wide><table><tr><th>latency");
        for name in &table::LATENCY_HEADER[1..] {
            let _ = write!(body, "<th>{}", name.trim_start_matches('>'));
        }
        for (label, histogram) in part.latencies().chain(part.stages_with_time()) {
            latency_row(body, label, histogram);
        }
        body.push_str("</table></div>");
    }
    let mut paragraph = |label: &str, text: &str| {
        let _ = write!(body, "<p><b>{}</b> {}</p>", escape(label), escape(text));
    };
    paragraph("rate", &table::rate_text(part));
    part.figures
        .iter()
        .for_each(|(label, value)| paragraph(label, value));
    for comparison in &part.comparisons {
        paragraph("ratio", &comparison.summary());
    }
    part.lag
        .summary()
        .iter()
        .for_each(|summary| paragraph("schedule", summary));
    part.notes.iter().for_each(|note| paragraph("note", note));
    table::disk_text(part).inspect(|text| paragraph("disk", text));
    table::checked_text(&part.verdict).inspect(|text| paragraph("checked", text));
}

fn latency_row(body: &mut String, label: &str, histogram: &Histogram) {
    if histogram.count() > 0 {
        let cells = table::latency_row(escape(&label.replace('_', " ")), histogram);
        let _ = write!(body, "<tr><td>{}", cells.join("<td>"));
    }
}

/// Plots latency and rate over time.
fn time_plots(timeline: &[Point]) -> [String; 2] {
    let latency = |label, figure: fn(&Point) -> Option<u64>| {
        Curve::new(
            label,
            timeline
                .iter()
                .filter_map(|it| Some((it.end_s(), figure(it)? as f64))),
        )
    };
    let rate = |label, figure: fn(&Point) -> f64| {
        let whole = timeline.iter().filter(|it| it.is_whole());
        Curve::new(
            label,
            whole.map(|it| (it.start_s + it.loaded_s, figure(it))),
        )
    };
    let latencies = [
        latency("end to end, p50", |it| it.end_to_end.p50),
        latency("end to end, p99", |it| it.end_to_end.p99),
        latency("end to end, max", |it| {
            (it.end_to_end.count > 0).then_some(it.end_to_end.max)
        }),
        latency("receipt, p50", |it| it.receipt.p50),
        latency("receipt, p99", |it| it.receipt.p99),
    ];
    let rates = [
        rate("sent", Point::sent_per_s),
        rate("received", Point::received_per_s),
    ];
    let x_label = |seconds: f64| format!("{} s", (seconds * 1e3).round() / 1e3);
    let rate_scale = Scale::Linear(|rate| units::rate(rate, "msg"));
    [
        Plot::new("Latency over time", x_label, Scale::Latency)
            .curves(latencies)
            .svg(),
        Plot::new("Rate over time", x_label, rate_scale)
            .curves(rates)
            .svg(),
    ]
}

/// Plots latency by percentile, with logarithmic axes to show the tail.
fn percentile_plot(series: &[(String, &Histogram)]) -> String {
    let curve = |(label, histogram): &(String, &Histogram)| {
        Curve::new(
            label,
            hgrm::points(histogram)
                .iter()
                .map(|it| (nines(it), it.value_ns as f64)),
        )
    };
    Plot::new("Latency by percentile", percentile_label, Scale::Latency)
        .curves(series.iter().map(curve))
        .svg()
}

/// Maps 0% to 0, 90% to 1 and 99% to 2. The maximum is placed half a sample below 100%.
fn nines(point: &hgrm::Point) -> f64 {
    let beyond = (1.0 - point.share).max(0.5 / point.samples.max(1) as f64);
    -beyond.log10()
}

fn percentile_label(nines: f64) -> String {
    match nines as u32 {
        _ if nines.fract() != 0.0 => String::new(),
        0 => "0 %".into(),
        1 => "90 %".into(),
        2 => "99 %".into(),
        n => format!("99.{} %", "9".repeat(n as usize - 2)),
    }
}

#[cfg(test)]
mod tests {
    use crate::report::tests::example;

    #[test]
    fn the_page_is_self_contained_and_shows_every_part() {
        let page = example(2).html();
        assert!(page.starts_with("<!doctype html>"));
        for forbidden in ["<script", "http://", "https://", "src=", "NaN", "inf"] {
            assert!(!page.contains(forbidden), "{forbidden}");
        }
        assert!(page.contains("first: end to end") && page.contains("second: end to end"));
        assert!(page.contains("99.99 %"));
    }

    #[test]
    fn warnings_come_before_the_results() {
        let mut report = example(2);
        report.parts[1].warnings.push("<doubt>".into());
        let page = report.html();
        let warning = page.find("second: &lt;doubt&gt;").unwrap();
        assert!(warning < page.find("<h2>").unwrap() && warning < page.find("<svg").unwrap());
    }

    #[test]
    fn untrusted_text_is_escaped() {
        let mut report = example(1);
        report.parts[0].notes.push("<img onerror=x> & \"y\"".into());
        report.host.insert("<b>".into(), "</table>".into());
        let page = report.html();
        assert!(!page.contains("<img") && !page.contains("<b>:") && page.contains("&lt;img"));
        assert_eq!(page.matches("</table>").count(), 2);
    }

    #[test]
    fn a_run_without_latencies_has_no_plot() {
        let mut report = example(1);
        report.parts[0].end_to_end.clear();
        assert!(!report.html().contains("<svg"));
    }
}
