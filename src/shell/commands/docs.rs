//! The manual page and the shell completions: prints them, or installs them where man and the shells look for
//! them.

use std::path::PathBuf;

use clap_complete::Shell;

use super::command_line;
use crate::base::failure::{Failure, FailureKind};
use crate::shell::nats::config::Env;
use crate::shell::terminal::report::{self, Out};

/// Returns the completion script for a shell.
pub(super) fn completions(shell: Shell) -> String {
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut command_line(), "metawatch", &mut text);
    String::from_utf8_lossy(&text).into_owned()
}

/// Returns the manual page of `metawatch`, with a section for each command.
pub(super) fn manual() -> Result<String, Failure> {
    // clap_mangen omits the description of a flag that `-h` leaves out.
    let described = |command: clap::Command| command.mut_args(|arg| arg.hide_short_help(false));
    let command = described(command_line()).mut_subcommands(described);
    let mut page = Vec::new();
    let failed = |error: std::io::Error| {
        let message = format!("cannot write the manual page: {error}");
        Failure::new(FailureKind::Io, message, "this is a bug in metawatch: please report it")
    };
    clap_mangen::Man::new(command.clone()).render(&mut page).map_err(failed)?;
    for sub in command.get_subcommands() {
        let name = format!("metawatch {}", sub.get_name());
        page.extend(format!(".SH \"{}\"\n", name.to_uppercase()).into_bytes());
        let mut section = Vec::new();
        let sub = clap_mangen::Man::new(sub.clone().bin_name(name).disable_help_flag(true));
        sub.render_synopsis_section(&mut section).map_err(failed)?;
        sub.render_description_section(&mut section).map_err(failed)?;
        sub.render_options_section(&mut section).map_err(failed)?;
        sub.render_extra_section(&mut section).map_err(failed)?;
        page.extend(String::from_utf8_lossy(&section).replace(".SH ", ".SS ").into_bytes());
    }
    Ok(String::from_utf8_lossy(&page).into_owned())
}

/// Where man-db 2.11, bash-completion 2.11, zsh 5.9 and fish 3.6 look for these files, under `share` of a
/// prefix.
const INSTALL_PATHS: [(&str, Option<Shell>); 4] = [
    ("man/man1/metawatch.1", None),
    ("bash-completion/completions/metawatch", Some(Shell::Bash)),
    ("zsh/site-functions/_metawatch", Some(Shell::Zsh)),
    ("fish/vendor_completions.d/metawatch.fish", Some(Shell::Fish)),
];

/// Installs the man page and the completion scripts, and prints their paths.
pub(super) fn install(prefix: Option<PathBuf>, env: &Env, out: &mut Out) -> Result<(), Failure> {
    let share = match prefix {
        Some(prefix) => prefix.join("share"),
        None => default_share_dir(env)?,
    };
    for (place, shell) in INSTALL_PATHS {
        let path = share.join(place);
        if let Some(dir) = path.parent() {
            std::fs::create_dir_all(dir).map_err(|error| {
                let message = format!("cannot create the directory {}: {error}", dir.display());
                Failure::new(FailureKind::Io, message, "choose another one with --prefix, or use sudo")
            })?;
        }
        let text = shell.map_or_else(manual, |shell| Ok(completions(shell)))?;
        report::write_file(&path, &text)?;
        out.write(&format!("{}\n", path.display()))?;
    }
    Ok(())
}

fn default_share_dir(env: &Env) -> Result<PathBuf, Failure> {
    #[cfg(unix)]
    if rustix::process::geteuid().is_root() {
        return Ok(PathBuf::from("/usr/local/share"));
    }
    let own = env.variable("XDG_DATA_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    own.or_else(|| Some(env.home()?.join(".local/share"))).ok_or_else(|| {
        let message = "there is no home directory: HOME is not set";
        Failure::new(FailureKind::Config, message, "choose where to install with --prefix DIR")
    })
}
