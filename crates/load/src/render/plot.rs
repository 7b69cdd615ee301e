//! Line charts as self-contained SVG, with a light and a dark theme.

use std::fmt::Write as _;

use crate::render::escape;
use crate::units;

/// The colour-blind-safe Okabe-Ito palette, brightened for dark backgrounds. Uses classes because
/// some viewers lack CSS variables.
const STYLE: &str = "\
text{font-family:system-ui,sans-serif;font-size:13px;fill:#5b6875}.title{font-size:15px;font-weight:600;fill:#1d2733}\
.paper{fill:#fff}.grid{stroke:#d5dbe1}.line{fill:none;stroke-width:2;stroke-linejoin:round}.many{stroke-width:1}\
.dots{stroke-width:6;stroke-linecap:round}.twice{stroke-dasharray:8 4}.dotted{stroke-dasharray:2 4}\
.c0{stroke:#0072b2}.c1{stroke:#d55e00}.c2{stroke:#009e73}.c3{stroke:#cc79a7}.c4{stroke:#b08900}.c5{stroke:#56b4e9}\
@media(prefers-color-scheme:dark){text{fill:#98a4b0}.title{fill:#e4e9ee}.paper{fill:#14191f}.grid{stroke:#36414c}\
.c0{stroke:#56b4e9}.c1{stroke:#f0904a}.c2{stroke:#2fc99a}.c3{stroke:#e3a5c7}.c4{stroke:#e5c04b}.c5{stroke:#8fd0f5}}";
const COLOURS: usize = 6;

/// The width of a row of panels, and that of a panel that is alone.
const ROW_WIDTH: f64 = 1320.0;
const SINGLE_WIDTH: f64 = 876.0;
const COLUMNS_MAX: usize = 3;
/// The margin around all panels.
const MARGIN: f64 = 12.0;
const LINE_HEIGHT: f64 = 20.0;
/// An estimate, because the viewer chooses the font.
const CHAR_WIDTH: f64 = 7.0;
/// Longer titles do not fit.
const TITLE_CHARS: usize = 100;
/// Ticks of a linear vertical axis, not counting 0.
const TICKS: usize = 4;
/// A curve with at most this many points has a dot at each.
const DOTS_MAX: usize = 30;

/// The vertical axis.
#[derive(Clone, Copy, Debug)]
pub enum Scale {
    /// Nanoseconds, on a logarithmic axis.
    Latency,
    /// An axis from 0, with the function that formats its labels.
    Linear(fn(f64) -> String),
}

/// A series of points.
#[derive(Debug)]
pub struct Curve {
    label: String,
    points: Vec<(f64, f64)>,
    colour: Option<usize>,
    is_dotted: bool,
}

impl Curve {
    /// Creates a solid curve, whose colour follows from its place in the panel.
    pub fn new(label: impl Into<String>, points: impl IntoIterator<Item = (f64, f64)>) -> Curve {
        Curve {
            label: label.into(),
            points: points.into_iter().collect(),
            colour: None,
            is_dotted: false,
        }
    }

    /// Gives it the colour of the panel's curve `index`.
    #[must_use]
    pub fn colour_of(mut self, index: usize) -> Curve {
        self.colour = Some(index);
        self
    }

    /// Marks it as a reference and not a measurement.
    #[must_use]
    pub fn dotted(mut self) -> Curve {
        self.is_dotted = true;
        self
    }
}

/// Curves that share a pair of axes.
#[derive(Debug)]
pub struct Panel {
    title: String,
    curves: Vec<Curve>,
    has_legend: bool,
}

impl Panel {
    /// Creates a panel with a legend. Curves without points are left out.
    pub fn new(title: impl Into<String>, curves: impl IntoIterator<Item = Curve>) -> Panel {
        let curves = curves.into_iter().filter(|it| !it.points.is_empty());
        Panel {
            title: title.into(),
            curves: curves.collect(),
            has_legend: true,
        }
    }

    /// Leaves out the legend if there are more curves than colours.
    #[must_use]
    pub fn short_legend(mut self) -> Panel {
        self.has_legend = self.curves.len() <= COLOURS;
        self
    }

    fn classes(&self, index: usize) -> String {
        let curve = &self.curves[index];
        let dotted = if curve.is_dotted { " dotted" } else { "" };
        classes(curve.colour.unwrap_or(index), self.curves.len()) + dotted
    }

    /// Returns the horizontal offset and the row of each entry of the legend.
    fn legend(&self, width: f64) -> Vec<(f64, usize)> {
        let mut x = 0.0;
        let mut row = 0;
        let place = |curve: &Curve| {
            let needed = 34.0 + text_width(&curve.label);
            if x > 0.0 && x + needed > width {
                x = 0.0;
                row += 1;
            }
            x += needed;
            (x - needed, row)
        };
        let listed = self.curves.iter().filter(|_| self.has_legend);
        listed.map(place).collect()
    }
}

/// One or more panels. They share their scales, so that they can be compared.
#[derive(Debug)]
pub struct Plot {
    title: String,
    subtitle: String,
    x_label: fn(f64) -> String,
    scale: Scale,
    has_steps: bool,
    panels: Vec<Panel>,
}

impl Plot {
    /// Creates a plot without panels. `x_label` formats a position on the horizontal axis, which
    /// starts at 0.
    #[must_use]
    pub fn new(title: &str, x_label: fn(f64) -> String, scale: Scale) -> Plot {
        Plot {
            title: title.chars().take(TITLE_CHARS).collect(),
            subtitle: String::new(),
            x_label,
            scale,
            has_steps: false,
            panels: Vec::new(),
        }
    }

    /// Sets the line below the title.
    #[must_use]
    pub fn subtitle(mut self, text: &str) -> Plot {
        self.subtitle = text.to_owned();
        self
    }

    /// Draws each value as lasting until the next point.
    #[must_use]
    pub fn steps(mut self) -> Plot {
        self.has_steps = true;
        self
    }

    /// Adds panels.
    #[must_use]
    pub fn panels(mut self, panels: impl IntoIterator<Item = Panel>) -> Plot {
        self.panels.extend(panels);
        self
    }

    /// Adds a panel without a title.
    pub(crate) fn curves(self, curves: impl IntoIterator<Item = Curve>) -> Plot {
        self.panels([Panel::new("", curves)])
    }

    /// Returns an SVG document, or nothing if there are no points.
    #[must_use]
    pub fn svg(&self) -> String {
        if self.points().next().is_none() {
            return String::new();
        }
        let frame = Frame::of(self);
        let columns = self.panels.len().min(COLUMNS_MAX);
        let legends = self
            .panels
            .iter()
            .flat_map(|it| it.legend(frame.width - frame.left));
        let legend_rows = legends.map(|(_, row)| row + 1).max().unwrap_or(0);
        let panel_height = frame.legend_y(legend_rows);
        let head = if self.subtitle.is_empty() { 36.0 } else { 56.0 };
        let width = columns as f64 * frame.width + 2.0 * MARGIN;
        let height = self.panels.len().div_ceil(columns) as f64 * panel_height + head;
        let title = escape(&self.title);
        let mut svg = format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" width=\"{width}\" \
             height=\"{height}\" role=\"img\" aria-label=\"{title}\"><style>{STYLE}</style>\
             <rect class=\"paper\" width=\"{width}\" height=\"{height}\"/>"
        );
        text(&mut svg, MARGIN + 4.0, 26.0, TITLE, &self.title);
        text(&mut svg, MARGIN + 4.0, 46.0, "", &self.subtitle);
        for (index, panel) in self.panels.iter().enumerate() {
            let x = MARGIN + (index % columns) as f64 * frame.width;
            let y = head + (index / columns) as f64 * panel_height;
            let _ = write!(svg, "\n<g transform=\"translate({x} {y})\">");
            text(&mut svg, frame.left, 20.0, TITLE, &panel.title);
            self.draw_axes(&mut svg, &frame);
            (0..panel.curves.len()).for_each(|it| self.draw_curve(&mut svg, panel, it, &frame));
            draw_legend(&mut svg, panel, &frame);
            svg.push_str("</g>");
        }
        svg + "\n</svg>\n"
    }

    fn points(&self) -> impl Iterator<Item = &(f64, f64)> {
        let curves = self.panels.iter().flat_map(|panel| &panel.curves);
        curves.flat_map(|curve| &curve.points)
    }

    fn draw_axes(&self, svg: &mut String, frame: &Frame) {
        for &value in &frame.y_ticks {
            let y = frame.y(value);
            let path = format!("M{} {y:.1}H{}", frame.left, frame.right);
            draw_path(svg, "grid", &path, "");
            let label = self.scale.label(value);
            text(
                svg,
                frame.left - 6.0,
                y + 4.0,
                " text-anchor=\"end\"",
                &label,
            );
        }
        for value in x_ticks(frame.x_max) {
            let label = (self.x_label)(value);
            let y = frame.bottom + 17.0;
            text(svg, frame.x(value), y, " text-anchor=\"middle\"", &label);
        }
    }

    fn draw_curve(&self, svg: &mut String, panel: &Panel, index: usize, frame: &Frame) {
        let curve = &panel.curves[index];
        let mut line = String::new();
        let mut dots = String::new();
        for &(x, y) in &curve.points {
            let x = frame.x(x);
            let y = frame.y(y);
            let _ = match self.has_steps {
                _ if line.is_empty() => write!(line, "M{x:.1} {y:.1}"),
                true => write!(line, "H{x:.1}V{y:.1}"),
                false => write!(line, "L{x:.1} {y:.1}"),
            };
            let _ = write!(dots, "M{x:.1} {y:.1}h0");
        }
        draw_path(svg, &panel.classes(index), &line, &curve.label);
        if !self.has_steps && !curve.is_dotted && curve.points.len() <= DOTS_MAX {
            let colour = curve.colour.unwrap_or(index) % COLOURS;
            draw_path(svg, &format!("dots c{colour}"), &dots, &curve.label);
        }
    }
}

impl Scale {
    /// Maps a value to a coordinate that is linear on the page.
    fn project(self, value: f64) -> f64 {
        match self {
            Scale::Latency => value.max(1.0).log10(),
            Scale::Linear(_) => value,
        }
    }

    fn label(self, value: f64) -> String {
        match self {
            Scale::Latency => units::duration(value.round() as u64),
            Scale::Linear(label) => label(value),
        }
    }

    /// Returns at least two ascending ticks, which enclose `lowest` and `highest`.
    fn ticks(self, lowest: f64, highest: f64) -> Vec<f64> {
        match self {
            Scale::Latency => {
                let decades = self.project(lowest) as i32..=self.project(highest) as i32 + 1;
                decades.map(|decade| 10_f64.powi(decade)).collect()
            }
            Scale::Linear(_) => {
                let step = axis_max(highest) / TICKS as f64;
                (0..=TICKS).map(|tick| step * tick as f64).collect()
            }
        }
    }
}

/// The geometry of each panel. The four edges are those of the area between its axes.
struct Frame {
    width: f64,
    left: f64,
    right: f64,
    top: f64,
    bottom: f64,
    x_max: f64,
    scale: Scale,
    y_ticks: Vec<f64>,
}

impl Frame {
    fn of(plot: &Plot) -> Frame {
        let x_max = plot.points().map(|it| it.0).fold(1e-3, f64::max);
        let highest = plot.points().map(|it| it.1).fold(1.0, f64::max);
        let lowest = plot.points().map(|it| it.1).fold(highest, f64::min);
        let y_ticks = plot.scale.ticks(lowest, highest);
        let y_labels = y_ticks.iter().map(|&it| text_width(&plot.scale.label(it)));
        let (width, bottom) = match plot.panels.len() {
            1 => (SINGLE_WIDTH, 290.0),
            panels => (ROW_WIDTH / panels.min(COLUMNS_MAX) as f64, 216.0),
        };
        let has_titles = plot.panels.iter().any(|panel| !panel.title.is_empty());
        let last_label = x_ticks(x_max).last().map(plot.x_label).unwrap_or_default();
        Frame {
            width,
            left: y_labels.fold(0.0, f64::max) + 20.0,
            right: width - text_width(&last_label) / 2.0 - 8.0,
            top: if has_titles { 34.0 } else { 14.0 },
            bottom,
            x_max,
            scale: plot.scale,
            y_ticks,
        }
    }

    fn x(&self, value: f64) -> f64 {
        self.left + value / self.x_max * (self.right - self.left)
    }

    fn y(&self, value: f64) -> f64 {
        let low = self.scale.project(self.y_ticks[0]);
        let high = self.scale.project(self.y_ticks[self.y_ticks.len() - 1]);
        let share = (self.scale.project(value) - low) / (high - low);
        self.bottom - share * (self.bottom - self.top)
    }

    fn legend_y(&self, row: usize) -> f64 {
        self.bottom + 36.0 + row as f64 * LINE_HEIGHT
    }
}

/// The attribute of a title.
const TITLE: &str = " class=\"title\"";

fn text(svg: &mut String, x: f64, y: f64, attributes: &str, content: &str) {
    if !content.is_empty() {
        let content = escape(content);
        let _ = write!(
            svg,
            "<text x=\"{x:.1}\" y=\"{y:.1}\"{attributes}>{content}</text>"
        );
    }
}

fn text_width(text: &str) -> f64 {
    unicode_width::UnicodeWidthStr::width(text) as f64 * CHAR_WIDTH
}

fn draw_path(svg: &mut String, classes: &str, path: &str, tooltip: &str) {
    let _ = write!(svg, "<path class=\"{classes}\" d=\"{path}\"");
    let _ = match tooltip {
        "" => write!(svg, "/>"),
        _ => write!(svg, "><title>{}</title></path>", escape(tooltip)),
    };
}

fn draw_legend(svg: &mut String, panel: &Panel, frame: &Frame) {
    let places = panel.legend(frame.width - frame.left);
    for (index, (offset, row)) in places.into_iter().enumerate() {
        let x = frame.left + offset;
        let y = frame.legend_y(row);
        draw_path(svg, &panel.classes(index), &format!("M{x:.1} {y}h20"), "");
        text(svg, x + 24.0, y + 4.0, "", &panel.curves[index].label);
    }
}

fn classes(index: usize, curves: usize) -> String {
    let many = if curves > 2 * COLOURS { " many" } else { "" };
    let twice = if index / COLOURS % 2 == 1 {
        " twice"
    } else {
        ""
    };
    format!("line c{}{many}{twice}", index % COLOURS)
}

/// Rounds a value up to one that divides into four readable ticks.
fn axis_max(highest: f64) -> f64 {
    round_up(highest, &[1.0, 2.0, 4.0, 8.0])
}

/// Returns up to eight round positions from 0 to `x_max`.
fn x_ticks(x_max: f64) -> impl Iterator<Item = f64> {
    let step = round_up(x_max / 7.5, &[1.0, 2.0, 5.0]);
    let ticks = (0..8).map(move |tick| f64::from(tick) * step);
    ticks.filter(move |&tick| tick <= x_max)
}

/// Rounds a positive value up to a power of ten times one of `factors`.
fn round_up(value: f64, factors: &[f64]) -> f64 {
    let decade = 10_f64.powi(value.log10().floor() as i32);
    let mut candidates = factors.iter().map(|factor| factor * decade);
    candidates.find(|&it| it >= value).unwrap_or(10.0 * decade)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scale_ends_just_above_the_highest_value_in_four_even_ticks() {
        let table = [
            (1.0, 1.0),
            (50.0, 80.0),
            (90.0, 100.0),
            (125.0, 200.0),
            (400.0, 400.0),
        ];
        for (highest, top) in table {
            assert_eq!(axis_max(highest), top);
        }
    }

    #[test]
    fn curves_that_share_a_colour_differ_in_their_dashes() {
        assert_eq!(classes(1, 12), "line c1");
        assert_eq!(classes(7, 12), "line c1 twice");
        assert_eq!(classes(12, 13), "line c0 many");
    }

    #[test]
    fn a_single_point_at_zero_is_drawn_and_its_label_is_escaped() {
        for scale in [Scale::Latency, Scale::Linear(|it| it.to_string())] {
            let curve = Curve::new("p99<1ms", [(0.0, 0.0)]);
            let svg = Plot::new("", |it| it.to_string(), scale)
                .curves([curve])
                .svg();
            assert!(
                svg.contains("dots c0") && svg.contains("p99&lt;1ms"),
                "{svg}"
            );
            assert!(!svg.contains("NaN") && !svg.contains("inf"), "{svg}");
        }
    }
}
