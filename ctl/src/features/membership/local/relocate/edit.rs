//! Changes values in a TOML file that belongs to an operator, and keeps its comments and layout.

use std::fs;
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use cluster_host::atomic_file::{self, Options};
use toml::de::{DeTable, DeValue};
use toml::{Spanned, Table, Value};

use crate::exit::CliError;
use crate::host::{files, usage};

/// A file, and the values that it should have.
pub(super) struct Document {
    pub path: PathBuf,
    pub values: Table,
    text: String,
    original: Table,
}

impl Document {
    pub fn read(path: &Path) -> Result<Document, CliError> {
        let invalid = |cause: &str| usage(format!("could not read {}: {cause}", path.display()));
        let text = cluster_host::text::read(path).map_err(|error| invalid(&error.to_string()))?;
        let original: Table = toml::from_str(&text)
            .map_err(|error| invalid(&cluster_host::config_files::syntax_problem(&text, &error)))?;
        Ok(Document {
            path: path.to_owned(),
            values: original.clone(),
            text,
            original,
        })
    }

    pub fn is_changed(&self) -> bool {
        self.values != self.original
    }

    /// Replaces the file, with the same owner and mode. If it has to be reformatted and loses a
    /// comment, the old text is kept as `FILE.old`.
    pub fn write(&self) -> Result<(), CliError> {
        let text = self.in_place().unwrap_or_else(|| {
            let header = self.text.split_inclusive('\n');
            let header: String = header.take_while(|it| it.starts_with('#')).collect();
            format!("{header}{}", self.values)
        });
        let attempt = || -> io::Result<()> {
            let path = fs::canonicalize(&self.path)?;
            let metadata = fs::metadata(&path)?;
            let options = Options {
                mode: metadata.mode() & 0o777,
                ignores_umask: true,
                owner: Some((metadata.uid(), metadata.gid())),
                ..Options::among_other_files()
            };
            if text.matches('#').count() < self.text.matches('#').count() {
                let old = path.with_added_extension("old");
                atomic_file::replace(&old, self.text.as_bytes(), options)?;
            }
            atomic_file::replace(&path, text.as_bytes(), options)
        };
        attempt().map_err(|cause| files::error("write", &self.path, cause))
    }

    /// The text with changed strings and further `[[members]]`, if that gives the values.
    fn in_place(&self) -> Option<String> {
        let mut edits = Vec::new();
        let parsed = DeTable::parse(&self.text).ok()?;
        table_edits(parsed.get_ref(), &self.values, &mut edits);
        edits.sort_by_key(|(span, _)| span.start);
        let mut text = self.text.clone();
        for (span, replacement) in edits.into_iter().rev() {
            text.replace_range(span, &replacement);
        }
        let members = |table: &Table| table.get("members")?.as_array().cloned();
        let listed = members(&self.original).map_or(0, |members| members.len());
        for added in members(&self.values).iter().flatten().skip(listed) {
            text += &format!("\n[[members]]\n{}", added.as_table()?);
        }
        (toml::from_str::<Table>(&text).ok()? == self.values).then_some(text)
    }
}

type Edits = Vec<(Range<usize>, String)>;

fn table_edits(old: &DeTable, new: &Table, edits: &mut Edits) {
    for (key, old) in old {
        if let Some(new) = new.get(&**key.get_ref()) {
            value_edits(old, new, edits);
        }
    }
}

fn value_edits(old: &Spanned<DeValue>, new: &Value, edits: &mut Edits) {
    match (old.get_ref(), new) {
        (DeValue::String(text), Value::String(wanted)) if text != wanted => {
            edits.push((old.span(), new.to_string()));
        }
        (DeValue::Array(old), Value::Array(new)) => {
            for (old, new) in old.iter().zip(new) {
                value_edits(old, new, edits);
            }
        }
        (DeValue::Table(old), Value::Table(new)) => table_edits(old, new, edits),
        _ => {}
    }
}
