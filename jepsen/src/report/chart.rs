//! An SVG chart whose x-axis is the time since the start of the run, the base of all charts in the
//! report.

use std::fmt::Write;
use std::ops::Range;

use quorate_checkers::history::Micros;
use quorate_checkers::indexed::Fault;

use super::style;
use super::text::Escaped;

pub(super) const WIDTH: f64 = 1_000.0;
const MARGIN_LEFT: f64 = 92.0;
const MARGIN_RIGHT: f64 = 12.0;
/// Leaves space for the fault numbers above the plot area.
pub(super) const MARGIN_TOP: f64 = 20.0;
const MARGIN_BOTTOM: f64 = 22.0;

pub(super) struct Chart {
    /// The markup inside the `<svg>` element.
    body: String,
    time_range: Range<Micros>,
    height: f64,
    pub(super) title: String,
}

impl Chart {
    /// Creates a chart with a time axis. `height` is that of the plot area, without margins.
    pub(super) fn new(title: &str, time_range: Range<Micros>, height: f64) -> Self {
        let mut chart = Self {
            body: String::new(),
            time_range,
            height,
            title: title.to_owned(),
        };
        chart.draw_time_axis();
        chart
    }

    /// Maps a time to its x coordinate, clamped to the plot area.
    pub(super) fn x(&self, at: Micros) -> f64 {
        let at = at.clamp(self.time_range.start, self.time_range.end) - self.time_range.start;
        let duration = (self.time_range.end - self.time_range.start).max(1);
        MARGIN_LEFT + (WIDTH - MARGIN_LEFT - MARGIN_RIGHT) * at as f64 / duration as f64
    }

    pub(super) fn add(&mut self, markup: std::fmt::Arguments<'_>) {
        // Writing to a string never fails.
        let _ = self.body.write_fmt(markup);
    }

    fn draw_time_axis(&mut self) {
        let duration_s = (self.time_range.end - self.time_range.start) as f64 / 1e6;
        // Use the shortest interval, in seconds, that divides the axis into at most 14 parts.
        let tick_intervals = [
            0.001, 0.01, 0.1, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0, 300.0, 3_600.0,
        ];
        let interval = tick_intervals
            .into_iter()
            .find(|interval| duration_s / interval <= 14.0)
            .unwrap_or(36_000.0);
        let digits = if interval < 0.01 {
            3
        } else if interval < 1.0 {
            2
        } else {
            0
        };
        let first_tick = (self.time_range.start as f64 / 1e6 / interval).ceil() as u64;
        let last_tick = (self.time_range.end as f64 / 1e6 / interval) as u64;
        let bottom = MARGIN_TOP + self.height;
        for tick in first_tick..=last_tick {
            let seconds = tick as f64 * interval;
            let x = self.x((seconds * 1e6) as Micros);
            self.add(format_args!(
                "<line class='grid' x1='{x:.1}' x2='{x:.1}' y1='{MARGIN_TOP}' y2='{bottom}'/>\
                 <text class='faint' x='{x:.1}' y='{:.1}' text-anchor='middle'>{seconds:.digits$}</text>",
                bottom + 15.0
            ));
        }
    }

    /// Shades the duration of each fault and labels it with its number.
    pub(super) fn shade_faults(&mut self, faults: &[Fault]) {
        for (index, fault) in faults.iter().enumerate() {
            if fault.span.end < self.time_range.start || self.time_range.end < fault.span.start {
                continue;
            }
            let from = self.x(fault.span.start);
            let to = self.x(fault.span.end);
            // The minimum width keeps brief faults visible.
            let width = (to - from).max(1.5);
            let height = self.height;
            let description = Escaped(&fault.description);
            self.add(format_args!(
                "<rect class='fault' x='{from:.1}' y='{MARGIN_TOP}' width='{width:.1}' height='{height}'>\
                 <title>{description}</title></rect><text class='fault-number' x='{:.1}' y='14' \
                 text-anchor='middle'>{}</text>",
                from + width / 2.0,
                index + 1
            ));
        }
    }

    /// Draws a horizontal grid line, labelled with `name` on the left.
    pub(super) fn grid_line(&mut self, y: f64, name: &str) {
        let right = WIDTH - MARGIN_RIGHT;
        self.add(format_args!(
            "<line class='grid' x1='{MARGIN_LEFT}' x2='{right}' y1='{y:.1}' y2='{y:.1}'/>"
        ));
        self.label(y, name);
    }

    pub(super) fn label(&mut self, y: f64, name: &str) {
        let x = MARGIN_LEFT - 8.0;
        let y = y + 4.0;
        let name = Escaped(name);
        self.add(format_args!(
            "<text class='faint' x='{x}' y='{y:.1}' text-anchor='end'>{name}</text>"
        ));
    }

    /// Returns the `<svg>` start tag without its closing `>`.
    fn svg_start_tag(&self, extra_attributes: &str) -> String {
        let height = MARGIN_TOP + self.height + MARGIN_BOTTOM;
        let title = Escaped(&self.title);
        format!(
            "<svg viewBox='0 0 {WIDTH} {height}' role='img' aria-label='{title}' {extra_attributes}",
        )
    }

    pub(super) fn to_inline_svg(&self) -> String {
        format!("{}>{}</svg>", self.svg_start_tag(""), self.body)
    }

    /// Renders the chart as an SVG file with embedded styles.
    pub(super) fn to_standalone_svg(&self) -> String {
        format!(
            "{}><style>{}{}svg{{background:var(--background)}}</style>{}</svg>\n",
            self.svg_start_tag("xmlns='http://www.w3.org/2000/svg'"),
            style::COLOURS,
            style::CHART,
            self.body
        )
    }
}
