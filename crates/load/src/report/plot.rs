//! Line charts as SVG.

use plotters::prelude::*;

use crate::units;

const SIZE: (u32, u32) = (900, 380);
const FONT: (&str, u32) = ("sans-serif", 16);

/// Okabe and Ito's palette, whose colours differ for colour-blind readers too.
const COLOURS: [RGBColor; 6] = [
    RGBColor(0x00, 0x72, 0xb2),
    RGBColor(0xd5, 0x5e, 0x00),
    RGBColor(0x00, 0x9e, 0x73),
    RGBColor(0xcc, 0x79, 0xa7),
    RGBColor(0xb0, 0x89, 0x00),
    RGBColor(0x56, 0xb4, 0xe9),
];

/// The quantity on the vertical axis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scale {
    /// Nanoseconds, on a logarithmic axis.
    Latency,
    Rate,
}

#[derive(Debug)]
pub(crate) struct Curve {
    pub(crate) label: String,
    pub(crate) points: Vec<(f64, f64)>,
    /// Whether it is a reference and not a measurement.
    pub(crate) is_dashed: bool,
}

impl Curve {
    pub(crate) fn new(
        label: impl Into<String>,
        points: impl IntoIterator<Item = (f64, f64)>,
    ) -> Curve {
        Curve {
            label: label.into(),
            points: points.into_iter().collect(),
            is_dashed: false,
        }
    }
}

pub(crate) struct Plot<'a> {
    pub(crate) title: &'a str,
    /// Formats a position on the horizontal axis, which starts at 0.
    pub(crate) x_label: &'a dyn Fn(f64) -> String,
    pub(crate) scale: Scale,
    pub(crate) curves: Vec<Curve>,
}

impl Plot<'_> {
    /// Returns an SVG document, or nothing if there are no points.
    pub(crate) fn svg(mut self) -> String {
        self.curves.retain(|curve| !curve.points.is_empty());
        if self.scale == Scale::Latency {
            let points = self.curves.iter_mut().flat_map(|curve| &mut curve.points);
            points.for_each(|(_, ns)| *ns = ns.max(1.0).log10());
        }
        let mut svg = String::new();
        if !self.curves.is_empty() {
            self.draw(&mut svg)
                .expect("writing to a string cannot fail");
        }
        svg
    }

    fn draw(&self, svg: &mut String) -> Result<(), Box<dyn std::error::Error>> {
        let points = || self.curves.iter().flat_map(|curve| &curve.points);
        let right = points()
            .map(|point| point.0)
            .fold(f64::MIN_POSITIVE, f64::max);
        let highest = points().map(|point| point.1).fold(1.0, f64::max);
        let (bottom, top, ticks) = match self.scale {
            Scale::Rate => (0.0, highest * 1.1, 6),
            Scale::Latency => {
                let bottom = points()
                    .map(|point| point.1)
                    .fold(highest, f64::min)
                    .floor();
                let top = highest.floor() + 1.0;
                (bottom, top, (top - bottom) as usize + 1)
            }
        };
        let area = SVGBackend::with_string(svg, SIZE).into_drawing_area();
        area.fill(&WHITE)?;
        let (plot_area, legend) = area.split_horizontally(SIZE.0 - 230);
        let mut chart = ChartBuilder::on(&plot_area)
            .caption(self.title, (FONT.0, 20))
            .margin(12)
            .margin_right(40)
            .x_label_area_size(30)
            .y_label_area_size(95)
            .build_cartesian_2d(0.0..right.max(1e-3), bottom..top)?;
        let y_label = |y: &f64| match self.scale {
            Scale::Latency => units::duration(10_f64.powf(*y).round() as u64),
            Scale::Rate => units::rate(*y, "msg"),
        };
        let mut mesh = chart.configure_mesh();
        mesh.max_light_lines(0)
            .label_style(FONT)
            .x_labels(7)
            .y_labels(ticks);
        mesh.x_label_formatter(&|x| (self.x_label)(*x))
            .y_label_formatter(&y_label)
            .draw()?;
        for (index, curve) in self.curves.iter().enumerate() {
            let style = COLOURS[index % COLOURS.len()].stroke_width(2);
            let (points, y) = (curve.points.iter().copied(), 50 + 20 * index as i32);
            let sample = [(0, y + 6), (22, y + 6)];
            if curve.is_dashed || index >= COLOURS.len() {
                chart.draw_series(DashedLineSeries::new(points, 6, 4, style))?;
                legend.draw(&plotters::element::DashedPathElement::new(
                    sample, 6, 4, style,
                ))?;
            } else {
                let size = if curve.points.len() <= 30 { 3 } else { 0 };
                chart.draw_series(LineSeries::new(points, style.filled()).point_size(size))?;
                legend.draw(&PathElement::new(sample, style))?;
            }
            legend.draw(&Text::new(curve.label.as_str(), (28, y), (FONT.0, 14)))?;
        }
        Ok(area.present()?)
    }
}
