//! The percentile plot: a row of panels for each group, idle beside busy.

use std::path::Path;

use anyhow::Result;
use plotters::coord::Shift;
use plotters::prelude::*;

use super::{Row, TIME_UNITS, groups};
use crate::options::Name;
use crate::workload::Histogram;

const PANEL: (u32, u32) = (400, 300);
const LEGEND_WIDTH: u32 = 220;
const FONT: &str = "sans-serif";

/// The x axis counts nines: 1 is p90 and 3 is p99.9.
const NINES: u8 = 3;
const POINTS_PER_NINE: u8 = 30;

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

pub fn plot(rows: &[Row], path: &Path) -> Result<()> {
    let groups = groups(rows);
    let size = (2 * PANEL.0 + LEGEND_WIDTH, PANEL.1 * groups.len() as u32);
    let root = SVGBackend::new(path, size).into_drawing_area();
    root.fill(&WHITE)?;
    for ((title, rows), area) in groups.iter().zip(root.split_evenly((groups.len(), 1))) {
        let (panels, legend) = area.split_horizontally(2 * PANEL.0);
        let (left, right) = panels.split_horizontally(PANEL.0);
        let idle: Vec<_> = rows
            .iter()
            .map(|row| (row.name, curve(row.idle.latency.waits().as_hdr())))
            .collect();
        let busy: Vec<_> = rows
            .iter()
            .map(|row| (row.name, curve(row.busy.latency.waits().as_hdr())))
            .collect();
        // Both panels have the same scale.
        let values = || {
            idle.iter()
                .chain(&busy)
                .flat_map(|(_, curve)| curve)
                .map(|(_, y)| *y)
        };
        let low = values().fold(f64::MAX, f64::min).floor();
        let high = values().fold(low + 1.0, f64::max).ceil();
        panel(&left, &format!("{title}: idle host"), (low, high), idle)?;
        panel(&right, &format!("{title}: busy host"), (low, high), busy)?;
        for (row, y) in rows.iter().zip((50..).step_by(22)) {
            legend.draw(&PathElement::new([(0, y), (24, y)], style(row.name)))?;
            legend.draw(&Text::new(row.label.as_str(), (30, y - 6), (FONT, 15)))?;
        }
    }
    Ok(root.present()?)
}

/// Nines, and the decimal logarithm of the latency there.
type Curve = Vec<(f64, f64)>;

fn curve(latency: &Histogram) -> Curve {
    let point = |i| {
        let nines = f64::from(i) / f64::from(POINTS_PER_NINE);
        let ns = latency.value_at_quantile(1.0 - 0.1_f64.powf(nines));
        (nines, (ns.max(1) as f64).log10())
    };
    (0..=NINES * POINTS_PER_NINE).map(point).collect()
}

fn panel(
    area: &Area<'_>,
    title: &str,
    (low, high): (f64, f64),
    curves: Vec<(Name, Curve)>,
) -> Result<()> {
    let mut chart = ChartBuilder::on(area)
        .caption(title, (FONT, 16))
        .margin(10)
        .margin_right(24)
        .x_label_area_size(24)
        .y_label_area_size(52)
        .build_cartesian_2d(0.0..f64::from(NINES), low..high)?;
    chart
        .configure_mesh()
        .max_light_lines(0)
        .bold_line_style(RGBColor(225, 225, 225))
        .label_style((FONT, 15))
        .x_labels(usize::from(NINES) + 1)
        .y_labels((high - low) as usize + 1)
        .x_label_formatter(&|&nines| ["min", "p90", "p99", "p99.9"][nines.round() as usize].into())
        .y_label_formatter(&|&power| {
            let unit = (power.round() as usize / 3).min(TIME_UNITS.len() - 1);
            format!(
                "{:.0}{}",
                10_f64.powf(power - 3.0 * unit as f64),
                TIME_UNITS[unit]
            )
        })
        .draw()?;
    for (name, curve) in curves {
        chart.draw_series(LineSeries::new(curve, style(name)))?;
    }
    Ok(())
}

/// Colours that readers with a colour vision deficiency can tell apart. Pelton's lines are thicker.
fn style(name: Name) -> ShapeStyle {
    match name {
        Name::Pelton | Name::PeltonConsumer => RGBColor(0, 114, 178).stroke_width(3),
        Name::PeltonHandler => RGBColor(86, 180, 233).stroke_width(3),
        Name::Crossbeam | Name::Redis => RGBColor(213, 94, 0).stroke_width(2),
        Name::Tokio | Name::Nats => RGBColor(0, 158, 115).stroke_width(2),
        Name::Disruptor | Name::Pulsar => RGBColor(204, 121, 167).stroke_width(2),
        Name::Raw => RGBColor(110, 110, 110).stroke_width(2),
    }
}
