//! The result of checking one property.

use std::fmt;

/// An anomaly with minimal evidence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The anomaly's name, following Adya and Elle where applicable.
    pub anomaly: String,
    /// One line for each operation involved.
    pub evidence: Vec<String>,
}

impl Finding {
    /// Creates a finding.
    pub fn new(anomaly: &str, evidence: impl IntoIterator<Item = String>) -> Self {
        Self {
            anomaly: anomaly.to_owned(),
            evidence: evidence.into_iter().collect(),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.anomaly)?;
        self.evidence
            .iter()
            .try_for_each(|line| write!(f, "\n      {line}"))
    }
}

/// The result of checking one property.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    /// The property's name.
    pub property: String,
    /// A summary of the data that was checked.
    pub summary: String,
    /// Anomalies that violate the property.
    pub violations: Vec<Finding>,
    /// Anomalies that the durability mode or isolation level allows.
    pub allowed: Vec<Finding>,
    /// Reasons why the check is inconclusive. Any entry fails the verdict.
    pub unknown: Vec<String>,
}

impl Verdict {
    /// Creates a verdict without findings.
    pub fn new(property: &str, summary: String) -> Self {
        Self {
            property: property.to_owned(),
            summary,
            ..Self::default()
        }
    }

    /// Records a violation, unless one with the same anomaly is already recorded.
    pub fn add_violation(&mut self, anomaly: &str, evidence: impl IntoIterator<Item = String>) {
        if self
            .violations
            .iter()
            .all(|finding| finding.anomaly != anomaly)
        {
            self.violations.push(Finding::new(anomaly, evidence));
        }
    }

    /// Whether the check was complete and found no violation.
    pub fn is_good(&self) -> bool {
        self.violations.is_empty() && self.unknown.is_empty()
    }

    /// Marks all violations as allowed, for a mode that does not guarantee the property. Incomplete
    /// searches are allowed too, because lost rows can cause more anomalies than the step limit
    /// covers.
    pub fn allow_all(mut self) -> Self {
        self.allowed.append(&mut self.violations);
        let inconclusive = self
            .unknown
            .drain(..)
            .map(|reason| Finding::new(&reason, []));
        self.allowed.extend(inconclusive);
        self
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let status = match (self.violations.is_empty(), self.unknown.is_empty()) {
            (true, true) => "holds",
            (true, false) => "UNKNOWN",
            (false, _) => "VIOLATED",
        };
        write!(f, "{}: {status} ({})", self.property, self.summary)?;
        for finding in &self.violations {
            write!(f, "\n    VIOLATION {finding}")?;
        }
        for reason in &self.unknown {
            write!(f, "\n    inconclusive: {reason}")?;
        }
        for finding in &self.allowed {
            write!(f, "\n    allowed: {finding}")?;
        }
        Ok(())
    }
}
