//! Draws the plots, legible at the width of a page.

use std::path::Path;

use anyhow::Result;
use plotters::coord::Shift;
use plotters::prelude::*;

use crate::compare::failures::Timeline;
use crate::compare::results::Results;

const WIDTH: u32 = 840;
const COLOURS: [RGBColor; 3] =
    [RGBColor(20, 100, 180), RGBColor(200, 60, 40), RGBColor(220, 140, 30)];
const FONT: (&str, i32) = ("sans-serif", 15);

fn thousands(value: &f64) -> String {
    match *value {
        value if value >= 1e6 => format!("{}M", value / 1e6),
        value if value >= 1e3 => format!("{}k", value / 1e3),
        value => format!("{value}"),
    }
}

/// Labels only 1, 2 and 5 of each decade: on a logarithmic axis, the others would overlap.
fn sparse_thousands(value: &f64) -> String {
    let label = thousands(value);
    if label.starts_with(['1', '2', '5']) { label } else { String::new() }
}

/// Draws the throughput over the share of reads.
pub fn throughput(file: &Path, results: &Results, reads: &[u64]) -> Result<()> {
    let curves: Vec<Vec<(u64, f64)>> =
        (0..results.systems.len()).map(|system| results.throughputs(system, reads)).collect();
    let rates = || curves.iter().flatten().map(|(_, rate)| *rate).filter(|rate| *rate > 0.0);
    let (least, most) = (rates().fold(f64::MAX, f64::min), rates().fold(1.0, f64::max));
    let root = SVGBackend::new(file, (WIDTH, 440)).into_drawing_area();
    root.fill(&WHITE)?;
    let mut chart = ChartBuilder::on(&root)
        .caption(
            "Requests per second by the share of reads (1 KiB, three servers)",
            ("sans-serif", 19),
        )
        .margin(12)
        .x_label_area_size(46)
        .y_label_area_size(64)
        .build_cartesian_2d(0..100_u64, (least / 2.0..most * 2.0).log_scale())?;
    chart
        .configure_mesh()
        .x_desc("% reads")
        .y_desc("requests per second, logarithmic")
        .y_label_formatter(&sparse_thousands)
        .label_style(FONT)
        .axis_desc_style(FONT)
        .light_line_style(WHITE.mix(0.0))
        .draw()?;
    for ((name, curve), colour) in results.systems.iter().zip(curves).zip(COLOURS) {
        let line = LineSeries::new(curve, colour.stroke_width(3)).point_size(4);
        chart
            .draw_series(line)?
            .label(name)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], colour.stroke_width(3)));
    }
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::UpperLeft)
        .label_font(FONT)
        .background_style(WHITE)
        .border_style(BLACK.mix(0.3))
        .draw()?;
    root.present()?;
    Ok(())
}

/// Draws the throughput over time, one panel for each system.
pub fn failures(file: &Path, timelines: &[Timeline]) -> Result<()> {
    let root = SVGBackend::new(file, (WIDTH, 250 * timelines.len() as u32)).into_drawing_area();
    root.fill(&WHITE)?;
    for ((timeline, area), colour) in
        timelines.iter().zip(root.split_evenly((timelines.len(), 1))).zip(COLOURS)
    {
        panel(&area, timeline, colour)?;
    }
    root.present()?;
    Ok(())
}

fn panel(
    area: &DrawingArea<SVGBackend<'_>, Shift>,
    timeline: &Timeline,
    colour: RGBColor,
) -> Result<()> {
    let end = timeline.points.last().map_or(1.0, |(at, _)| *at);
    let most = timeline.points.iter().map(|(_, rate)| *rate).fold(1.0, f64::max) * 1.25;
    let mut chart = ChartBuilder::on(area)
        .caption(
            format!("{}: requests per second while servers fail", timeline.name),
            ("sans-serif", 18),
        )
        .margin(10)
        .x_label_area_size(40)
        .y_label_area_size(56)
        .build_cartesian_2d(0.0..end, 0.0..most)?;
    chart
        .configure_mesh()
        .x_desc("seconds")
        .y_label_formatter(&thousands)
        .y_labels(5)
        .label_style(("sans-serif", 14))
        .axis_desc_style(("sans-serif", 14))
        .light_line_style(WHITE.mix(0.0))
        .draw()?;
    // Neighbouring labels would overlap at one height.
    for ((at, event), height) in timeline.events.iter().zip([0.98, 0.88].into_iter().cycle()) {
        let mark = PathElement::new([(*at, 0.0), (*at, most)], BLACK.mix(0.5));
        chart.draw_series([mark])?;
        chart.draw_series([Text::new(
            format!(" {event}"),
            (*at, most * height),
            ("sans-serif", 13),
        )])?;
    }
    chart.draw_series(LineSeries::new(timeline.points.iter().copied(), colour.stroke_width(2)))?;
    Ok(())
}
