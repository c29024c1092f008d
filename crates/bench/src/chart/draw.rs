//! Draws the chart: a panel per comparison, and in it a pair of horizontal bars per load.
//!
//! The loads differ by orders of magnitude, so each pair has its own scale, and every bar has its figure. The colours follow
//! the reader's theme. The chart has its own background, so it is also legible if the page around it has the other theme.

use std::fmt::Write;

use super::{Comparison, Pair};
use crate::report::number;
use crate::svg::escape;

const COLUMNS: usize = 2;
const MARGIN: usize = 24;
const HEAD_HEIGHT: usize = 72;
const PANEL_WIDTH: usize = 416;
const PANEL_HEAD_HEIGHT: usize = 70;
const PAIR_HEIGHT: usize = 56;
const PANEL_GAP: usize = 18;
const BAR_HEIGHT: usize = 13;
/// The length of the longer bar of a pair. The rest of the panel is for its figure.
const BAR_WIDTH_MAX: f64 = 270.0;

const STYLE: &str = "svg{--back:#fff;--line:#d1d9e0;--text:#1f2328;--note:#59636e;--larder:#1f7a5a;--peer:#a9b4bd}\n\
    @media(prefers-color-scheme:dark){svg{--back:#0d1117;--line:#3d444d;--text:#f0f6fc;--note:#9ea7b3;--larder:#3fb984;\
    --peer:#656c76}}\n\
    text{font:13px Helvetica,Arial,sans-serif;fill:var(--text)}\n\
    .back{fill:var(--back);stroke:var(--line)}.larder{fill:var(--larder)}.peer{fill:var(--peer)}\n\
    .title{font-size:18px;font-weight:bold}.head{font-size:15px;font-weight:bold}.note{fill:var(--note)}\n\
    .figure{font-size:12px}\n";

/// The SVG document.
pub fn render(comparisons: &[Comparison]) -> String {
    let pairs_max = comparisons.iter().map(|comparison| comparison.pairs.len()).max().unwrap_or(0);
    let panel_height = PANEL_HEAD_HEIGHT + PAIR_HEIGHT * pairs_max + PANEL_GAP;
    let (width, height) =
        (MARGIN + PANEL_WIDTH * COLUMNS, HEAD_HEIGHT + panel_height * comparisons.len().div_ceil(COLUMNS));
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" width=\"{width}\" height=\"{height}\">\n\
         <style>\n{STYLE}</style>\n<rect class=\"back\" x=\"0.5\" y=\"0.5\" width=\"{}\" height=\"{}\" rx=\"6\"/>\n",
        width - 1,
        height - 1
    );
    text(&mut svg, "title", MARGIN, 34, "Server CPU time per request");
    text(
        &mut svg,
        "note",
        MARGIN,
        54,
        "Shorter is better. Medians of alternating runs; each pair of bars has its own scale.",
    );
    for (index, comparison) in comparisons.iter().enumerate() {
        let (left, top) = (MARGIN + PANEL_WIDTH * (index % COLUMNS), HEAD_HEIGHT + panel_height * (index / COLUMNS));
        panel(&mut svg, comparison, left, top);
    }
    svg.push_str("</svg>\n");
    svg
}

fn panel(svg: &mut String, comparison: &Comparison, left: usize, top: usize) {
    text(svg, "head", left, top + 18, comparison.title);
    let larder = format!("Larder {}", comparison.larder);
    for (class, x, name) in [("larder", left, &larder), ("peer", left + 115, &comparison.peer)] {
        rect(svg, class, x, top + 27, BAR_HEIGHT as f64);
        text(svg, "name", x + BAR_HEIGHT + 6, top + 38, name);
    }
    text(svg, "note", left, top + 57, comparison.durability);
    for (index, one) in comparison.pairs.iter().enumerate() {
        pair(svg, one, left, top + PANEL_HEAD_HEIGHT + PAIR_HEIGHT * index);
    }
}

fn pair(svg: &mut String, pair: &Pair, left: usize, top: usize) {
    text(svg, "name", left, top + 13, &pair.load);
    let longest_us = pair.larder_us.max(pair.peer_us);
    for (class, y, us) in [("larder", top + 19, pair.larder_us), ("peer", top + 21 + BAR_HEIGHT, pair.peer_us)] {
        let width = BAR_WIDTH_MAX * us / longest_us;
        rect(svg, class, left, y, width);
        let time =
            if longest_us < 10_000.0 { format!("{} µs", number(us)) } else { format!("{} ms", number(us / 1000.0)) };
        text(svg, "figure", left + width as usize + 7, y + 11, &time);
    }
}

fn rect(svg: &mut String, class: &str, x: usize, y: usize, width: f64) {
    let _ = writeln!(svg, "<rect class=\"{class}\" x=\"{x}\" y=\"{y}\" width=\"{width:.1}\" height=\"{BAR_HEIGHT}\"/>");
}

fn text(svg: &mut String, class: &str, x: usize, y: usize, content: &str) {
    let _ = writeln!(svg, "<text class=\"{class}\" x=\"{x}\" y=\"{y}\">{}</text>", escape(content));
}
