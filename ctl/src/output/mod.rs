//! Writes data to stdout in the requested format.

pub mod confirm;
mod fit;
mod survey;
pub mod text;

use std::io::{self, IsTerminal as _, Write as _};
use std::ops::ControlFlow;

use cluster_core::base::terminal::escape;
use comfy_table::presets::ASCII_FULL_CONDENSED;
use comfy_table::{Cell, CellAlignment, LineStyle, Row, Table};
use console::Style;

use crate::exit::CliError;
use crate::options::Format;
use crate::terminal;

pub use fit::{WIDTH, wrap};
pub use survey::survey;

/// The result of a command, in every output format.
#[derive(Clone, Debug, PartialEq)]
pub struct Report {
    /// Human-readable text.
    pub human: String,
    /// The document for JSON and YAML.
    pub data: serde_json::Value,
    /// The rows for TSV, starting with the header.
    pub rows: Vec<Vec<String>>,
}

impl Report {
    /// Creates a report of a single value, such as a connection string.
    pub fn single(key: &str, value: &str) -> Self {
        Self {
            human: format!("{value}\n"),
            data: serde_json::json!({ key: value }),
            rows: vec![vec![key.to_owned()], vec![value.to_owned()]],
        }
    }

    /// Creates a report whose TSV is one row.
    pub fn record<const N: usize>(
        human: String,
        data: serde_json::Value,
        columns: [&str; N],
        cells: [&str; N],
    ) -> Self {
        let rows = [columns, cells]
            .map(|row| row.map(str::to_owned).to_vec())
            .to_vec();
        Self { human, data, rows }
    }

    /// Creates a report of a table, whose TSV has the same headings and cells.
    pub fn table(
        title: &str,
        columns: &[(&str, Align)],
        rows: Vec<Vec<String>>,
        data: serde_json::Value,
        paint: Paint,
    ) -> Self {
        Self::abridged(title, columns, &[], rows, data, paint)
    }

    /// Like [`Report::table`], but people do not see the columns named in `omitted`.
    pub fn abridged(
        title: &str,
        columns: &[(&str, Align)],
        omitted: &[&str],
        mut rows: Vec<Vec<String>>,
        data: serde_json::Value,
        paint: Paint,
    ) -> Self {
        let human = table_without(title, columns, omitted, &rows, paint);
        let header = columns.iter().map(|(name, _)| (*name).to_owned());
        rows.insert(0, header.collect());
        Self { human, data, rows }
    }

    /// Like [`Report::table`], with left-aligned columns and lower-case headings in TSV.
    pub fn listing(
        title: &str,
        names: &[&str],
        rows: Vec<Vec<String>>,
        data: serde_json::Value,
        paint: Paint,
    ) -> Self {
        let columns: Vec<_> = names.iter().map(|name| (*name, Align::Left)).collect();
        let mut report = Self::table(title, &columns, rows, data, paint);
        report.rows[0] = names.iter().map(|name| name.to_lowercase()).collect();
        report
    }

    /// Returns the report in `format`, ending with a newline.
    ///
    /// # Errors
    /// The data cannot be serialized as YAML.
    pub fn text(&self, format: Format) -> Result<String, CliError> {
        Ok(match format {
            Format::Table => self.human.clone(),
            Format::Json => format!("{:#}\n", self.data),
            Format::Yaml => serde_yaml_ng::to_string(&self.data).map_err(CliError::unexpected)?,
            Format::Tsv => {
                let lines = self.rows.iter().map(|row| {
                    let cells: Vec<String> = row.iter().map(|cell| plain(cell)).collect();
                    format!("{}\n", cells.join("\t"))
                });
                lines.collect()
            }
        })
    }

    /// Writes the report to stdout.
    ///
    /// # Errors
    /// Writing fails for a reason other than a broken pipe.
    pub fn write(&self, format: Format) -> Result<(), CliError> {
        let text = self.text(format)?;
        match print(&text) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                Err(CliError::unexpected(error))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

/// Writes one piece of a stream to stdout. Returns `Break` on a broken pipe.
///
/// # Errors
/// Writing fails for any other reason.
pub fn write_chunk(text: &str) -> Result<ControlFlow<()>, CliError> {
    match print(text) {
        Ok(()) => Ok(ControlFlow::Continue(())),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(ControlFlow::Break(())),
        Err(error) => Err(CliError::unexpected(error)),
    }
}

fn print(text: &str) -> io::Result<()> {
    let text = terminal::escape(text);
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes()).and_then(|()| out.flush())
}

/// Replaces the tabs and line breaks that would split a TSV cell.
fn plain(cell: &str) -> String {
    cell.replace(['\t', '\n', '\r'], " ")
}

/// Applies terminal colors if they are enabled.
#[derive(Clone, Copy, Debug)]
pub struct Paint {
    is_enabled: bool,
}

impl Paint {
    /// Enables colors if stdout is a terminal and `NO_COLOR` is not set.
    pub fn for_stdout() -> Self {
        Self {
            is_enabled: io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none(),
        }
    }

    /// Disables colors.
    pub fn plain() -> Self {
        Self { is_enabled: false }
    }

    fn with(self, style: Style, text: &str) -> String {
        let styled = style.force_styling(self.is_enabled).apply_to(escape(text));
        terminal::keep_colors(&styled.to_string())
    }

    /// Styles a heading.
    pub fn heading(self, text: &str) -> String {
        self.with(Style::new().bold(), text)
    }

    /// Styles a healthy value.
    pub fn good(self, text: &str) -> String {
        self.with(Style::new().green(), text)
    }

    /// Styles a problem that needs attention.
    pub fn bad(self, text: &str) -> String {
        self.with(Style::new().red().bold(), text)
    }

    /// Styles a warning.
    pub fn warn(self, text: &str) -> String {
        self.with(Style::new().yellow(), text)
    }
}

/// Column alignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Align {
    /// For text.
    Left,
    /// For numbers and LSNs.
    Right,
}

/// Renders a table with `title` in its top border, as `patronictl` does. States and roles are
/// colored if `paint` is enabled. No line is wider than [`WIDTH`].
pub fn table(title: &str, columns: &[(&str, Align)], rows: &[Vec<String>], paint: Paint) -> String {
    let mut all: Vec<Vec<String>> = vec![columns.iter().map(|it| it.0.to_owned()).collect()];
    all.extend_from_slice(rows);
    // Escaping widens a cell.
    for cell in all.iter_mut().flatten() {
        *cell = escape(cell).replace('\t', " ");
    }
    let Some(widths) = fit::column_widths(&all) else {
        return fit::records(title, &all[0], &all[1..]);
    };
    for row in &mut all {
        for (cell, width) in row.iter_mut().zip(&widths) {
            *cell = wrap(cell, *width);
        }
    }
    let names = all[0].iter().map(String::as_str);
    let columns: Vec<_> = names.zip(columns.iter().map(|it| it.1)).collect();
    if console::measure_text_width(title) + "+  +".len() > WIDTH {
        return wrap(title, WIDTH) + "\n" + &wide_table("", &columns, &all[1..], paint);
    }
    wide_table(title, &columns, &all[1..], paint)
}

/// Like [`table`], without the columns named in `omitted`.
pub fn table_without(
    title: &str,
    columns: &[(&str, Align)],
    omitted: &[&str],
    rows: &[Vec<String>],
    paint: Paint,
) -> String {
    let is_shown = |column: &(&str, Align)| !omitted.contains(&column.0);
    let mut kept: Vec<Vec<String>> = Vec::new();
    for row in rows {
        let cells = row.iter().zip(columns).filter(|it| is_shown(it.1));
        kept.push(cells.map(|(cell, _)| cell.clone()).collect());
    }
    let columns: Vec<_> = columns.iter().copied().filter(is_shown).collect();
    table(title, &columns, &kept, paint)
}

/// Like [`table`], but wraps nothing, for verbose output that is searched line by line.
pub fn wide_table(
    title: &str,
    columns: &[(&str, Align)],
    rows: &[Vec<String>],
    paint: Paint,
) -> String {
    let style = ASCII_FULL_CONDENSED.header_separator(LineStyle::new('+', '-', '+', '+'));
    let mut table = Table::new();
    table.load_style(style).force_no_tty();
    if paint.is_enabled {
        table.enforce_styling();
    }
    table.set_header(
        columns
            .iter()
            .map(|(name, _)| Cell::new(escape(name)))
            .collect::<Vec<_>>(),
    );
    for row in rows {
        let cells = row.iter().map(|text| colour(Cell::new(escape(text)), text));
        table.add_row(Row::from(cells.collect::<Vec<_>>()));
    }
    for (column, (_, align)) in table.column_iter_mut().zip(columns) {
        column.set_cell_alignment(match align {
            Align::Left => CellAlignment::Left,
            Align::Right => CellAlignment::Right,
        });
    }
    let mut text: Vec<String> = table.lines().collect();
    if let (false, Some(line)) = (title.is_empty(), text.first_mut()) {
        let head = format!("+ {} ", escape(title));
        let rest: String = line.chars().skip(head.chars().count()).collect();
        *line = if rest.is_empty() {
            format!("{head}+")
        } else {
            format!("{head}{rest}")
        };
    }
    text.push(String::new());
    terminal::keep_colors(&text.join("\n"))
}

/// Colors a cell that contains a known state or role.
fn colour(cell: Cell, text: &str) -> Cell {
    use comfy_table::Color;
    match text {
        "Primary" | "streaming" | "running" => cell.fg(Color::Green),
        "stopped" | "start failed" | "unresponsive" | "unknown" => cell.fg(Color::Red),
        "starting" | "stopping" | "creating replica" | "uninitialized" => cell.fg(Color::Yellow),
        _ => cell,
    }
}
