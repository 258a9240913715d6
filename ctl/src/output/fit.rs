//! Fits tables into a fixed width, so that they look the same on a terminal and in a ticket.

use console::measure_text_width;

/// The widest line of a table.
pub const WIDTH: usize = 120;
/// Cells up to the width of a timestamp are wrapped last.
const SHORT_CELL: usize = 23;
/// Words up to the width of a UUID are never split.
const LONG_WORD: usize = 36;

/// The width of each column of `rows`, which include the heading. `None` if they cannot fit.
pub(super) fn column_widths(rows: &[Vec<String>]) -> Option<Vec<usize>> {
    let count = rows.first()?.len();
    let room = WIDTH.checked_sub(3 * count + 1)?;
    let (mut widths, mut words) = (vec![1; count], vec![1; count]);
    for row in rows {
        for ((cell, width), word) in row.iter().zip(&mut widths).zip(&mut words) {
            *width = widest(cell.lines(), *width);
            *word = widest(cell.split([' ', '\n']), *word);
        }
    }
    for (least, most) in [(SHORT_CELL, WIDTH), (SHORT_CELL, LONG_WORD), (1, LONG_WORD)] {
        while widths.iter().sum::<usize>() > room {
            let loose = (0..count).filter(|at| widths[*at] > words[*at].clamp(least, most));
            let Some(at) = loose.max_by_key(|at| widths[*at]) else {
                break;
            };
            widths[at] -= 1;
        }
    }
    (widths.iter().sum::<usize>() <= room).then_some(widths)
}

fn widest<'a>(texts: impl Iterator<Item = &'a str>, at_least: usize) -> usize {
    texts.map(measure_text_width).fold(at_least, usize::max)
}

/// Breaks lines at spaces, and within a word only if it is wider than `width`.
pub fn wrap(text: &str, width: usize) -> String {
    let options =
        textwrap::Options::new(width).word_splitter(textwrap::WordSplitter::NoHyphenation);
    let lines = text.lines().map(|line| textwrap::fill(line, &options));
    Vec::from_iter(lines).join("\n")
}

/// Shows one field per line, as psql's expanded display does.
pub(super) fn records(title: &str, names: &[String], rows: &[Vec<String>]) -> String {
    let indent = widest(names.iter().map(String::as_str), 0) + 2;
    let line_break = format!("\n{}", " ".repeat(indent));
    let mut blocks = Vec::new();
    if !title.is_empty() {
        blocks.push(wrap(title, WIDTH) + "\n");
    }
    for row in rows {
        let mut block = String::new();
        for (name, cell) in names.iter().zip(row).filter(|(_, cell)| !cell.is_empty()) {
            let cell = wrap(cell, WIDTH.saturating_sub(indent)).replace('\n', &line_break);
            block += &format!("{name:indent$}{cell}\n");
        }
        blocks.push(block);
    }
    blocks.join("\n")
}
