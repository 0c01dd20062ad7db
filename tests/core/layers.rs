//! Enforces the architecture: a layer imports only from the layers before it in `LAYERS`, and sibling modules
//! have no import cycles. A module may use its own parent.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use regex::Regex;

const LAYERS: [&str; 13] = [
    "base", "message", "observe", "decide", "publish", "pipeline", "present", "input", "inspect", "watcher",
    "forward", "doctor", "shell",
];

/// A path such as `crate::observe::view`.
type Module = Vec<String>;

/// The modules of the library, without their tests.
#[derive(Default)]
struct Sources {
    /// The paths that each module uses, as written in its source, excluding `pub use` re-exports.
    uses: BTreeMap<Module, Vec<Module>>,
    /// The code of each module, without its comments.
    code: BTreeMap<Module, String>,
    /// The full path of each name that a module imports or re-exports.
    names: BTreeMap<(Module, String), Module>,
}

/// Expands a use tree such as `a::{b, c::{self, d as e}}` into its paths, each with its local name.
fn expanded(tree: &str) -> Vec<(Module, String)> {
    let (mut paths, mut prefixes) = (Vec::new(), Vec::new());
    for part in tree.split_inclusive(['{', '}', ',']) {
        let text = part.trim_end_matches(['{', '}', ',']).trim();
        if part.ends_with('{') {
            prefixes.push(text);
        } else if !text.is_empty() {
            let (text, alias) =
                text.split_once(" as ").map_or((text, None), |(text, name)| (text, Some(name)));
            let path = prefixes.concat() + text;
            let path: Module = path.split("::").filter(|name| *name != "self").map(str::to_owned).collect();
            let name = alias.unwrap_or(path.last().unwrap()).to_owned();
            paths.push((path, name));
        }
        if part.ends_with('}') {
            prefixes.pop();
        }
    }
    paths
}

impl Sources {
    fn read() -> Self {
        let ignored =
            Regex::new(r"(?m)^\s*//.*|^#\[cfg\(.*\btest\b.*\)\]\n.*(;$|\{\n(?s:.*?)\n\}$)").unwrap();
        let child = Regex::new(r"(?m)^(?:pub\S* )?mod (\w+);").unwrap();
        let import = Regex::new(r"(?m)^ *(pub\S* )?use ([\w\s:{},*]+);").unwrap();
        let inline = Regex::new(r"(?-u)\w+(::\w+)+").unwrap();
        let (mut sources, mut left) = (Self::default(), vec![Module::new()]);
        while let Some(module) = left.pop() {
            let place = Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(module.join("/"));
            let files = [place.join("lib.rs"), place.join("mod.rs"), place.with_extension("rs")];
            let text = files.iter().find_map(|file| std::fs::read_to_string(file).ok()).expect("a module");
            let text = ignored.replace_all(&text, "");
            left.extend(
                child.captures_iter(&text).map(|found| [&module[..], &[found[1].to_owned()]].concat()),
            );
            let mut uses = Vec::new();
            for found in import.captures_iter(&text) {
                for (path, name) in expanded(&found[2]) {
                    uses.extend(found.get(1).is_none().then(|| path.clone()));
                    sources.names.insert((module.clone(), name), path);
                }
            }
            let code = import.replace_all(&text, "");
            uses.extend(
                inline.find_iter(&code).flat_map(|path| expanded(path.as_str())).map(|(path, _)| path),
            );
            sources.code.insert(module.clone(), text.to_string());
            sources.uses.insert(module, uses);
        }
        sources
    }

    /// Resolves `path`, as written in the module `from`, to the module that defines the item. Returns `None`
    /// for items of other crates.
    fn resolve(&self, from: &Module, path: &[String]) -> Option<Module> {
        let mut at = from.clone();
        for (index, name) in path.iter().enumerate() {
            let child = [&at[..], std::slice::from_ref(name)].concat();
            let imported = self.names.get(&(at.clone(), name.clone())).filter(|path| path[0] != *name);
            match (name.as_str(), imported) {
                ("crate", _) => at.clear(),
                ("super", _) => drop(at.pop()),
                _ if self.uses.contains_key(&child) => at = child,
                (_, Some(imported)) => return self.resolve(&at, &[imported, &path[index + 1..]].concat()),
                (_, None) => return (index > 0).then_some(at),
            }
        }
        Some(at)
    }

    /// Returns the dependencies between sibling modules, each with an example import.
    fn edges(&self) -> BTreeMap<(String, String), String> {
        let mut edges = BTreeMap::new();
        for (from, path) in
            self.uses.iter().flat_map(|(from, uses)| uses.iter().map(move |path| (from, path)))
        {
            let Some(to) = self.resolve(from, path) else { continue };
            let Some(level) = from.iter().zip(&to).position(|(one, other)| one != other) else { continue };
            let example = format!("{} uses {}", from.join("/"), path.join("::"));
            edges.entry((from[..=level].join("/"), to[..=level].join("/"))).or_insert(example);
        }
        edges
    }
}

#[test]
fn imports_run_in_one_direction() {
    let edges = Sources::read().edges();
    assert!(edges.contains_key(&("observe/view".to_owned(), "observe/epoch".to_owned())), "{edges:#?}");
    let reaches = |from: &String, to: &String| {
        let (mut seen, mut left) = (BTreeSet::new(), vec![from]);
        while let Some(at) = left.pop() {
            left.extend(
                edges.keys().filter(|(user, used)| user == at && seen.insert(used)).map(|(_, used)| used),
            );
        }
        seen.contains(to)
    };
    // A top-level module that is not a layer, such as the re-exports of `lib.rs`, may use every layer.
    let rank = |name: &String| LAYERS.iter().position(|layer| layer == name).unwrap_or(LAYERS.len());
    let is_wrong = |(from, to): &(String, String)| {
        if from.contains('/') { reaches(to, from) } else { rank(from) <= rank(to) }
    };
    let wrong = edges.iter().filter(|(edge, _)| is_wrong(edge));
    let wrong: Vec<String> =
        wrong.map(|((from, to), example)| format!("{from} -> {to}: {example}")).collect();
    assert!(wrong.is_empty(), "imports against the layers, or in a circle:\n{}", wrong.join("\n"));
}

/// The shell gets a result from the core and passes it on. If it could change one, two commands could disagree.
#[test]
fn shell_changes_no_verdict() {
    let forbidden = Regex::new(r"\b(Finding|RemarkKind)\b|check::.*\bVerdict\b|\.findings\b|\.remark\(|mut (Step|step|observation)\b").unwrap();
    assert!(forbidden.is_match("fn correct(step: &mut Step)"));
    let code = Sources::read().code;
    let shell = code.iter().filter(|(module, _)| module.first().is_some_and(|layer| layer == "shell"));
    let found: Vec<_> = shell.map(|(module, code)| (module.join("/"), forbidden.find(code))).collect();
    assert!(found.len() > 50, "{found:?}");
    assert_eq!(found.into_iter().filter(|(_, found)| found.is_some()).collect::<Vec<_>>(), []);
}
