//! Checks that the items and files named in `docs/internals/architecture.md` exist.

use std::path::Path;

use regex::Regex;

/// Returns the path and the code of each Rust file below a directory.
fn sources(dir: &Path) -> Vec<(String, String)> {
    let of_entry = |path: std::path::PathBuf| match path.extension() {
        None if path.is_dir() => sources(&path),
        Some(ending) if ending == "rs" => {
            let text = std::fs::read_to_string(&path).unwrap();
            vec![(
                path.display().to_string(),
                text.lines().filter(|line| !line.trim_start().starts_with("//")).collect(),
            )]
        }
        Some(_) | None => Vec::new(),
    };
    dir.read_dir().unwrap().flat_map(|entry| of_entry(entry.unwrap().path())).collect()
}

fn has_word(text: &str, word: &str) -> bool {
    let is_part = |letter: char| letter.is_alphanumeric() || letter == '_';
    text.match_indices(word)
        .any(|(at, _)| !text[..at].ends_with(is_part) && !text[at + word.len()..].starts_with(is_part))
}

#[test]
fn documented_items_and_files_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (map, sources) = (
        std::fs::read_to_string(root.join("docs/internals/architecture.md")).unwrap(),
        sources(&root.join("src")),
    );
    let exists = |name: &&str| {
        if name.contains('/') || name.ends_with(".rs") {
            return root.join(name).exists()
                || sources.iter().any(|(path, _)| path.contains(&format!("/{name}")));
        }
        // Look for module names in the file's path, and for type names in its code.
        let (modules, item) = name.rsplit_once("::").unwrap_or(("src", name));
        sources.iter().any(|(path, code)| {
            let has =
                |part: &str| has_word(if part.starts_with(char::is_uppercase) { code } else { path }, part);
            modules.split("::").all(has) && (has_word(path, item) || has_word(code, item))
        })
    };
    let quoted = Regex::new(r"`([\w:/]+(?:\.rs)?)`").unwrap();
    let names: Vec<&str> = quoted.captures_iter(&map).map(|found| found.extract::<1>().1[0]).collect();
    assert!(names.contains(&"Pipeline::step") && !exists(&"Pipeline::run_nothing"));
    assert_eq!(names.into_iter().filter(|name| !exists(name)).collect::<Vec<_>>(), [""; 0]);
}
