//! Finds the line of a file that a member's objection is about.
//!
//! The member validates the file, because it may know more settings than this program does.

use cluster_core::features::settings::{key, table};
use cluster_core::{Assignment, SettingsChange};

use crate::exit::{CliError, ExitKind};

/// The assignments of a file, with their line numbers.
#[derive(Debug, Default)]
pub struct Origins(pub(super) Vec<(usize, Assignment)>);

impl Origins {
    /// Puts `prefix` and the line before each problem of a refusal that is about one assignment.
    pub fn locate(&self, prefix: &str, mut error: CliError) -> CliError {
        if error.kind == ExitKind::Refused {
            let problems = error
                .message
                .lines()
                .map(|problem| match self.line(problem) {
                    Some(line) => format!("{prefix}line {line}: {problem}"),
                    None => problem.to_owned(),
                });
            error.message = problems.collect::<Vec<_>>().join("\n");
        }
        error
    }

    fn line(&self, problem: &str) -> Option<usize> {
        let causes = |one: &Assignment| {
            let (_, problems) = SettingsChange::read(std::slice::from_ref(one));
            problems.iter().any(|own| own == problem)
        };
        // The key is the subject, which may follow the name of the member that objects.
        let is_subject = |name: &str| problem.split(": ").take(2).any(|part| part == name);
        let has_key = |one: &Assignment| is_subject(table::name(&one.row_key()));
        let has_parameter = |one: &Assignment| {
            key::parameter(&one.key).is_some_and(|name| {
                is_subject(name)
                    || problem
                        .to_ascii_lowercase()
                        .contains(&format!("\"{name}\""))
            })
        };
        let has_value = |one: &Assignment| has_parameter(one) && problem.contains(&one.value);
        self.only(causes)
            .or_else(|| self.only(has_key))
            .or_else(|| self.only(has_parameter))
            .or_else(|| self.only(has_value))
    }

    fn only(&self, is_meant: impl Fn(&Assignment) -> bool) -> Option<usize> {
        let mut found = self.0.iter().filter(|(_, one)| is_meant(one));
        let (line, _) = found.next()?;
        found.next().is_none().then_some(*line)
    }
}
