//! Renders a broker comparison as an SVG bar chart with a logarithmic axis. All lengths are in
//! pixels.

use std::fmt::Write as _;

use super::comparison::{Comparison, Row};
use super::summary::Summary;
use super::table::format_compact;

/// Approximate width of one character of a scenario label.
const CHAR_WIDTH: f64 = 6.0;
const PLOT_WIDTH: f64 = 460.0;
const RIGHT_MARGIN: f64 = 90.0;
const BAR_HEIGHT: f64 = 12.0;
const GROUP_GAP: f64 = 14.0;
const TOP_MARGIN: f64 = 34.0;
const BOTTOM_MARGIN: f64 = 22.0;

/// Draws one bar per row and broker. Each result is divided by the row's baseline, usually the
/// first broker's median. A bar ends at the median of these ratios, and a thin line spans the
/// minimum to the maximum. The axis is logarithmic because the ratios can range from 0.01 to 100.
pub(super) fn to_svg(comparison: &Comparison) -> String {
    let broker_count = comparison.brokers.len();
    let group_height = broker_count as f64 * BAR_HEIGHT + GROUP_GAP;
    let height = TOP_MARGIN + group_height * comparison.rows.len() as f64 + GROUP_GAP;
    let axis = Axis::for_comparison(comparison);
    let left = axis.left;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{}\" height=\"{}\" \
         font-family=\"sans-serif\" font-size=\"11\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n",
        left + PLOT_WIDTH + RIGHT_MARGIN,
        height + BOTTOM_MARGIN
    );
    for (broker_index, broker) in comparison.brokers.iter().enumerate() {
        let x = left + 110.0 * broker_index as f64;
        let color = color(broker);
        // Writing to a `String` cannot fail.
        let _ = writeln!(
            svg,
            "<rect x=\"{x}\" y=\"10\" width=\"10\" height=\"10\" fill=\"{color}\"/>\
             <text x=\"{}\" y=\"19\">{broker}</text>",
            x + 14.0
        );
    }
    for (row_index, row) in comparison.rows.iter().enumerate() {
        let y = TOP_MARGIN + group_height * row_index as f64;
        let label_y = y + broker_count as f64 * BAR_HEIGHT / 2.0 - 2.0;
        let name = row.scenario.name();
        let _ = writeln!(
            svg,
            "<text x=\"{x}\" y=\"{label_y}\" text-anchor=\"end\">{name}</text>\
             <text x=\"{x}\" y=\"{}\" text-anchor=\"end\" fill=\"#666\">{}</text>",
            label_y + 12.0,
            row.metric.unit,
            x = left - 8.0
        );
        for (broker_index, broker) in comparison.brokers.iter().enumerate() {
            let bar_y = y + BAR_HEIGHT * broker_index as f64;
            svg += &render_bar(row, broker_index, color(broker), bar_y, axis);
        }
    }
    svg += &axis.grid_lines(height);
    svg += "</svg>\n";
    svg
}

fn render_bar(row: &Row, broker_index: usize, color: &str, y: f64, axis: Axis) -> String {
    let left = axis.left;
    let Some(Summary { median, min, max }) = row.relative_summary(broker_index) else {
        let x = left + 4.0;
        let label = row.label(broker_index, None);
        return format!("<text x=\"{x}\" y=\"{}\">{label}</text>\n", y + 10.0);
    };
    let line_end = axis.x(max.max(median));
    format!(
        "<rect x=\"{left}\" y=\"{y}\" width=\"{:.1}\" height=\"{}\" fill=\"{color}\"/>\
         <line x1=\"{:.1}\" y1=\"{mid}\" x2=\"{:.1}\" y2=\"{mid}\" stroke=\"#222\"/>\
         <text x=\"{:.1}\" y=\"{}\">{}</text>\n",
        axis.x(median) - left,
        BAR_HEIGHT - 2.0,
        axis.x(min),
        axis.x(max),
        line_end + 4.0,
        y + 9.0,
        row.label(broker_index, Some(format_compact(median))),
        mid = y + BAR_HEIGHT / 2.0 - 1.0,
    )
}

/// A broker has the same color in every chart.
fn color(broker: &str) -> &'static str {
    match broker {
        "Quorate" => "#2b7fd9",
        "Quorate baseline" => "#9b59b6",
        "NATS" => "#d9822b",
        "rumqttd" => "#3f9b57",
        _ => "#9a9a9a",
    }
}

/// Returns a left margin that fits the longest scenario label.
fn left_margin(comparison: &Comparison) -> f64 {
    let label_length = |row: &Row| row.scenario.name().len().max(row.metric.unit.len());
    let label_lengths = comparison.rows.iter().map(label_length);
    CHAR_WIDTH * label_lengths.max().unwrap_or_default() as f64 + 16.0
}

/// The logarithmic x axis, which maps a ratio to a pixel position.
#[derive(Clone, Copy)]
struct Axis {
    /// Where the axis starts, to the right of the scenario labels.
    left: f64,
    /// The axis runs from `10^min_exponent` to `10^max_exponent`.
    min_exponent: i32,
    max_exponent: i32,
}

impl Axis {
    fn for_comparison(comparison: &Comparison) -> Self {
        let broker_indices = 0..comparison.brokers.len();
        let ratios = comparison.rows.iter().flat_map(|row| {
            let summaries = broker_indices
                .clone()
                .filter_map(|broker_index| row.relative_summary(broker_index));
            summaries.flat_map(|summary| [summary.min, summary.max])
        });
        let ratios = ratios.filter(|ratio| *ratio > 0.0);
        let (min, max) = ratios.fold((1.0, 1.0), |(min, max), ratio| {
            (f64::min(min, ratio), f64::max(max, ratio))
        });
        let min_exponent = min.log10().floor() as i32;
        Self {
            left: left_margin(comparison),
            min_exponent,
            // Span at least one decade, so that the range is not empty.
            max_exponent: (max.log10().ceil() as i32).max(min_exponent + 1),
        }
    }

    fn x(self, ratio: f64) -> f64 {
        let decade_width = PLOT_WIDTH / f64::from(self.max_exponent - self.min_exponent);
        let decades = ratio.log10() - f64::from(self.min_exponent);
        self.left + (decades * decade_width).clamp(0.0, PLOT_WIDTH)
    }

    fn grid_lines(self, height: f64) -> String {
        let lines = (self.min_exponent..=self.max_exponent).map(|exponent| {
            let ratio = 10_f64.powi(exponent);
            let x = self.x(ratio);
            let color = if exponent == 0 { "#444" } else { "#ccc" };
            format!(
                "<line x1=\"{x:.1}\" y1=\"{TOP_MARGIN}\" x2=\"{x:.1}\" y2=\"{height}\" \
                 stroke=\"{color}\" stroke-dasharray=\"3 3\"/>\
                 <text x=\"{x:.1}\" y=\"{}\" text-anchor=\"middle\">{ratio}</text>\n",
                height + 14.0
            )
        });
        lines.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::comparison::tests::example;
    use super::*;

    #[test]
    fn bars_end_at_median_on_log_scale() {
        let svg = to_svg(&example());
        // The example's two brokers have median ratios of 1.0 and 0.5. The axis runs from 0.1 to
        // 10, so the first bar ends in the middle.
        assert!(svg.contains("width=\"230.0\""), "{svg}");
        assert!(svg.contains("width=\"160.8\""), "{svg}");
        // The margin for a 27-character label, plus the position of the minimum ratio, 0.25.
        assert!(svg.contains("x1=\"269.5\""), "{svg}");
        for tick in [">0.1<", ">1<", ">10<"] {
            assert!(svg.contains(tick), "{svg}");
        }
        assert_eq!(svg.matches("<svg").count(), svg.matches("</svg>").count());
        assert!(svg.contains(">fan-in --qos 0</text>"));
    }
}
