//! `cargo xtask book`: builds the manual with mdBook and checks its links.
//!
//! The pages link to files throughout the repository, and mdBook renders only one directory. So
//! everything that `docs/SUMMARY.md` leads to is first copied into one, with the links adjusted.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::{Component, Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::micromamba;
use crate::run::{repository, run, target_folder};

const SUMMARY: &str = "docs/SUMMARY.md";

/// Builds `target/book`, and fails if it has a broken link, anchor or image.
pub fn build() -> Result<()> {
    let target = std::path::absolute(target_folder())?;
    let (stage, book) = (target.join("book-source"), target.join("book"));
    if stage.exists() {
        fs::remove_dir_all(&stage)
            .with_context(|| format!("could not remove {}", stage.display()))?;
    }
    collect(&stage.join("src"))?;
    for name in ["book.toml", "book.css"] {
        write(&stage.join(name), &read(&Path::new("docs").join(name))?)?;
    }
    let mut mdbook = tool("mdbook", "0.5.2")?;
    mdbook.arg("build").arg(stage).arg("--dest-dir").arg(&book);
    let output = mdbook.env("MDBOOK_LOG", "warn").output();
    let output = output.context("could not start mdbook")?;
    // A warning means that text is missing, such as a `<placeholder>` that was read as HTML.
    ensure!(
        output.status.success() && output.stderr.is_empty(),
        "mdbook could not render the manual: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let mut lychee = tool("lychee", "0.23.0")?;
    lychee.args(["--offline", "--include-fragments", "--no-progress"]);
    // That page's links start at the root of a web server.
    lychee.args(["--exclude-path", r"404\.html$", "**/*.html"]);
    lychee.current_dir(&book);
    run(lychee)?;
    eprintln!("xtask: open {}", book.join("index.html").display());
    Ok(())
}

/// Returns a command for a program from conda-forge, which is installed if it is missing.
fn tool(name: &str, version: &str) -> Result<Command> {
    let folder = micromamba::cached(name, &format!("{name}={version}"))?;
    Ok(Command::new(folder.join("bin").join(name)))
}

/// Writes the summary, and every file that it links to directly or indirectly, into `source`.
fn collect(source: &Path) -> Result<()> {
    let mut pending = Vec::new();
    let mut summary = page(Path::new(SUMMARY), &mut pending)?;
    let listed: BTreeSet<_> = pending.iter().cloned().collect();
    let mut done = BTreeSet::from([PathBuf::from(SUMMARY)]);
    while let Some(file) = pending.pop() {
        if !done.insert(file.clone()) {
            continue;
        }
        let content = if is_image(&file) {
            read(&file)?
        } else {
            page(&file, &mut pending)?.into_bytes()
        };
        write(&source.join(place(&file)), &content)?;
    }
    // mdBook renders only the pages in the summary.
    summary += "\n# Linked files\n\n";
    for file in done.difference(&listed) {
        if !is_image(file) && file != Path::new(SUMMARY) {
            let (title, link) = (file.display(), place(file));
            writeln!(summary, "- [{title}]({})", link.display())?;
        }
    }
    write(&source.join("SUMMARY.md"), summary.as_bytes())
}

/// Returns the book's page for a file or directory, and adds the files that it links to to `linked`.
fn page(file: &Path, linked: &mut Vec<PathBuf>) -> Result<String> {
    if !has_extension(file, "md") {
        return Ok(format!("# {}\n\n{}", file.display(), listing(file)?));
    }
    let text = String::from_utf8(read(file)?)?;
    let to_root = "../".repeat(place(file).components().count() - 1);
    let mut parts = text.split("](");
    let mut page = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (link, rest) = part.split_at(part.find(['#', ')']).unwrap_or(0));
        if link.is_empty() || link.contains("://") {
            write!(page, "]({part}")?;
            continue;
        }
        let target = resolve(file, link);
        ensure!(
            repository().join(&target).exists(),
            "{} links to {link}, which does not exist",
            file.display()
        );
        write!(page, "]({to_root}{}{rest}", place(&target).display())?;
        linked.push(target);
    }
    Ok(page)
}

/// Quotes a file, or every file in a directory. A browser would download most of them instead of showing them.
fn listing(path: &Path) -> Result<String> {
    if !repository().join(path).is_dir() {
        let text = String::from_utf8(read(path)?)?;
        let language = path.extension().unwrap_or_default().display();
        return Ok(format!("````{language}\n{}\n````\n\n", text.trim_end()));
    }
    let mut children = BTreeSet::new();
    for entry in fs::read_dir(repository().join(path))? {
        children.insert(path.join(entry?.file_name()));
    }
    let mut text = String::new();
    for child in children {
        if repository().join(&child).is_file() {
            write!(text, "## `{}`\n\n", child.display())?;
        }
        text += &listing(&child)?;
    }
    Ok(text)
}

/// Returns the path in the repository of a link in `page`. A directory with pages stands for its README or first page.
fn resolve(page: &Path, link: &str) -> PathBuf {
    let mut target = page.with_file_name("");
    for component in Path::new(link).components() {
        match component {
            Component::ParentDir => drop(target.pop()),
            Component::CurDir => {}
            _ => target.push(component),
        }
    }
    let entries = fs::read_dir(repository().join(&target))
        .into_iter()
        .flatten()
        .flatten();
    let files = entries.map(|entry| target.join(entry.file_name()));
    let pages = files.filter(|file| has_extension(file, "md"));
    let first = pages.min_by_key(|page| (!page.ends_with("README.md"), page.clone()));
    first.unwrap_or(target)
}

/// Returns the path in the book of a path in the repository.
fn place(file: &Path) -> PathBuf {
    if file == Path::new(SUMMARY) {
        return "toc.html".into();
    }
    if !has_extension(file, "md") && !is_image(file) {
        return format!("files/{}.md", file.display()).into();
    }
    let outside = |_| Path::new("project").join(file);
    let place = file
        .strip_prefix("docs")
        .map_or_else(outside, Path::to_path_buf);
    if place.ends_with("README.md") {
        place.with_file_name("index.md")
    } else {
        place
    }
}

fn is_image(file: &Path) -> bool {
    has_extension(file, "svg") || has_extension(file, "png")
}

fn has_extension(file: &Path, extension: &str) -> bool {
    file.extension().is_some_and(|found| found == extension)
}

fn read(file: &Path) -> Result<Vec<u8>> {
    fs::read(repository().join(file)).with_context(|| format!("could not read {}", file.display()))
}

fn write(file: &Path, content: &[u8]) -> Result<()> {
    file.parent()
        .map_or(Ok(()), fs::create_dir_all)
        .and_then(|()| fs::write(file, content))
        .with_context(|| format!("could not write {}", file.display()))
}
