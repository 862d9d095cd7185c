//! Draws the medians: one row for each work, one point for each subject.

use std::path::Path;

use anyhow::Result;
use plotters::prelude::*;

use crate::mount::Subject;
use crate::mount::workloads::WORKLOADS;

/// Draws a chart with a logarithmic time axis.
pub fn draw(file: &Path, subjects: &[Subject]) -> Result<()> {
    let medians = |subject: &Subject| {
        let medians = (0..WORKLOADS.len()).map(|work| subject.median(work));
        medians.map(|sample| sample.map(|sample| sample.micros)).collect::<Vec<_>>()
    };
    let all = subjects.iter().flat_map(medians).flatten();
    let (least, most) =
        all.fold((f64::MAX, 0.0_f64), |(least, most), one| (least.min(one), most.max(one)));
    let root = SVGBackend::new(file, (900, 60 + 50 * WORKLOADS.len() as u32)).into_drawing_area();
    root.fill(&WHITE)?;
    let rows = -0.5..WORKLOADS.len() as f64 - 0.5;
    let mut chart = ChartBuilder::on(&root)
        .margin(12)
        .x_label_area_size(40)
        .y_label_area_size(190)
        .build_cartesian_2d((least / 1.5..most * 1.5).log_scale(), rows)?;
    let name = |row: &f64| {
        let index = (WORKLOADS.len() - 1).checked_sub(row.round().max(0.0) as usize);
        let work = index.filter(|_| (row - row.round()).abs() < 0.01);
        work.map_or(String::new(), |index| WORKLOADS[index].name.into())
    };
    chart
        .configure_mesh()
        .x_desc("microseconds per operation")
        .y_labels(WORKLOADS.len())
        .y_label_formatter(&name)
        .draw()?;
    for (index, subject) in subjects.iter().enumerate() {
        let color = Palette99::pick(index).to_rgba();
        let points = medians(subject).into_iter().enumerate().filter_map(|(work, micros)| {
            Some(Circle::new((micros?, (WORKLOADS.len() - 1 - work) as f64), 6, color.filled()))
        });
        chart
            .draw_series(points)?
            .label(&subject.name)
            .legend(move |(x, y)| Circle::new((x + 8, y), 5, color.filled()));
    }
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::LowerLeft)
        .background_style(WHITE)
        .border_style(BLACK)
        .draw()?;
    root.present()?;
    Ok(())
}
