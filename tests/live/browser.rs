//! Drives Chromium for the tests of the status page.

use std::path::PathBuf;

use serde_json::json;

use super::helper::Helper;

/// Returns the path of Chromium, if it is installed.
fn chromium() -> Option<PathBuf> {
    let given = std::env::var_os("CHROMIUM").map(PathBuf::from);
    let dirs = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&dirs)
        .flat_map(|dir| ["chromium", "chromium-browser", "google-chrome"].map(|name| dir.join(name)))
        .find(|path| path.is_file());
    given.or(found)
}

/// A JavaScript expression that finds text on the status page that is squeezed into a column a few letters
/// wide.
const SQUEEZED: &str = "[...document.querySelectorAll('td, dd, .timeline b')].filter(cell => { \
    const range = document.createRange(); range.selectNodeContents(cell); \
    const { width, height } = range.getBoundingClientRect(); return width < 100 && height > 100; \
    }).map(cell => cell.innerText)";

/// A browser, and the directory for its screenshots.
pub(super) struct Browser {
    pub(super) helper: Helper,
    pictures: PathBuf,
}

impl Browser {
    /// Starts a browser, or reports that the test is skipped.
    pub(super) fn start() -> Option<Self> {
        let Some(chromium) = chromium() else {
            crate::support::skipped("the page, because there is no chromium (install it, or set CHROMIUM)");
            return None;
        };
        // Unit tests have no CARGO_TARGET_TMPDIR.
        let pictures = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("target/tmp/pictures");
        std::fs::create_dir_all(&pictures).unwrap();
        Some(Self {
            helper: Helper::start("../live/browser.py", &[&chromium.to_string_lossy()], &[]),
            pictures,
        })
    }

    pub(super) async fn picture(&mut self, name: &str) {
        for (width, height, kind) in [(1_200, 900, "desktop"), (390, 844, "phone")] {
            self.helper.send(json!(["size", width, height])).await;
            for colours in ["light", "dark"] {
                self.helper.send(json!(["colours", colours])).await;
                let file = self.pictures.join(format!("{name}-{kind}-{colours}.png"));
                self.helper.send(json!(["picture", file])).await;
                let size = std::fs::metadata(&file).unwrap().len();
                assert!(size > 5_000, "a picture of {size} bytes");
            }
            let wide = self.helper.send(json!(["tell", "document.documentElement.scrollWidth"])).await;
            assert!(wide.as_i64().unwrap() <= width, "nothing is wider than the screen: {wide}");
            assert_eq!(self.helper.send(json!(["tell", SQUEEZED])).await, json!([]), "at {width} pixels");
        }
    }

    pub(super) async fn wait(&mut self, expression: &str) {
        self.helper.send(json!(["wait", expression, 60])).await;
    }

    pub(super) async fn text(&mut self) -> String {
        let text = self.helper.send(json!(["tell", "document.body.innerText"])).await;
        text.as_str().unwrap().to_owned()
    }
}
