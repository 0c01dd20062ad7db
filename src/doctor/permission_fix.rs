//! Generates the configuration that gives a user its missing permissions.
//!
//! A careless fix can lock the user out. In nats-server, a user without an allow list may do everything that
//! isn't denied, so adding the first entry forbids all other subjects. `allow_responses` also creates an
//! allow list for publishing (`server/auth.go`, `validateResponsePermissions`). Only existing lists are
//! therefore extended.
//!
//! **Invariant:** applying the fix never removes a permission.

use std::collections::BTreeSet;

use super::rights::{Right, SHIPPED_INBOX};
use super::user_info::{USER_INFO, UserInfo, covers};
use super::{Connection, Operation};
use crate::base::text::printable;
use crate::decide::advice::{shell_quoted, single_quoted};
use crate::present::text::style::wrapped;

/// The identity of a JWT user, for `nsc` commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JwtUser {
    /// The name of the user.
    pub(crate) name: String,
    /// The public key of the user's account.
    pub(crate) account: String,
}

/// The permissions that a user needs, and what is known about its current permissions.
pub(crate) struct PermissionFix<'a> {
    pub(crate) connection: Connection,
    pub(crate) needed: &'a [Right],
    /// The operations for which the server denied at least one subject.
    pub(crate) denied_operations: BTreeSet<Operation>,
    /// The user's current permissions, if the server reported them.
    pub(crate) info: Option<&'a UserInfo>,
}

impl PermissionFix<'_> {
    /// Returns the instructions, followed by a configuration block, or by `nsc` commands for a JWT user.
    pub(crate) fn text(&self, jwt_user: Option<&JwtUser>) -> String {
        let whose = match self.connection {
            Connection::Watching => "the monitoring user",
            Connection::Alerts => "the user that publishes alerts",
        };
        let step = match (jwt_user, self.info) {
            (None, Some(_)) => {
                "This block contains the user's current permissions plus the missing ones. Replace the \
                 user's permissions with it, and run nats-server -t -c FILE before you reload."
            }
            (None, None) => {
                "The server does not report the user's current permissions. Add these subjects to the \
                 user's allow lists, and keep every existing entry. Where the user has only a deny list, \
                 narrow that instead. Run nats-server -t -c FILE before you reload."
            }
            (Some(_), Some(_)) => {
                "These commands only add permissions. Use the new credentials file afterwards."
            }
            (Some(_), None) => {
                "Run nsc describe user first: where the user has only a deny list, narrow that instead, \
                 because a new allow list denies everything else. Use the new credentials file afterwards."
            }
        };
        let instructions = format!("Permissions for {whose}. {step}{}", self.denials());
        let change = match jwt_user {
            None => self.block(),
            Some(user) => {
                format!(
                    "# An older nsc needs the name of the account in place of its key.\n{}",
                    self.commands(user)
                )
            }
        };
        format!("\n{}\n\n{change}", wrapped(&instructions, 80).join("\n"))
    }

    /// Returns the user's allow list for `operation`, with the missing subjects added. It is empty if the
    /// user has no allow list, because creating one would forbid all other subjects.
    fn allowed(&self, operation: Operation) -> BTreeSet<String> {
        let mut list: BTreeSet<String> = match self.info {
            Some(info) if !info.allowed(operation).is_empty() => {
                info.allowed(operation).iter().cloned().collect()
            }
            None if self.denied_operations.contains(&operation) => self.probably_used(operation),
            Some(_) | None => return BTreeSet::new(),
        };
        let grants = self.needed.iter().map(|permission| &permission.grant);
        list.extend(grants.filter(|grant| grant.operation == operation).map(|grant| grant.subject.clone()));
        list.extend((operation == Operation::Publish).then(|| USER_INFO.to_owned()));
        list
    }

    /// Returns the subjects that other watchers, `forward` and `history` may need if they share this user.
    fn probably_used(&self, operation: Operation) -> BTreeSet<String> {
        let mut subjects = self.needed.iter().map(|permission| permission.grant.subject.as_str());
        let prefix = subjects.find_map(|subject| subject.strip_suffix(".watcher.*"));
        match operation {
            Operation::Publish => prefix.map(|prefix| format!("{prefix}.>")).into_iter().collect(),
            Operation::Subscribe => {
                let alerts = prefix.map(|prefix| format!("{prefix}.alert.>"));
                alerts.into_iter().chain([format!("{SHIPPED_INBOX}.>")]).collect()
            }
        }
    }

    fn denied(&self, operation: Operation) -> &[String] {
        self.info.map(|info| info.denied(operation)).unwrap_or_default()
    }

    /// Lists the deny entries that block a required subject. Removing an entry may allow far more than a
    /// watcher needs, so that is left to the operator.
    fn denials(&self) -> String {
        let entries = self.needed.iter().flat_map(|permission| {
            let denied = self.denied(permission.grant.operation).iter();
            denied.filter(|entry| covers(entry, &permission.tried)).map(|entry| quoted(entry))
        });
        let entries = Vec::from_iter(entries.collect::<BTreeSet<_>>());
        if entries.is_empty() {
            return String::new();
        }
        format!(" Also narrow these deny entries, which override any allow list: {}.", entries.join(", "))
    }

    fn block(&self) -> String {
        let list = |subjects: &[String], indent: &str| {
            let lines: String = subjects.iter().map(|one| format!("{indent}  {}\n", quoted(one))).collect();
            format!("[\n{lines}{indent}]")
        };
        let mut block = "permissions {\n".to_owned();
        for operation in [Operation::Publish, Operation::Subscribe] {
            let (name, allowed) = (operation.as_str(), Vec::from_iter(self.allowed(operation)));
            block += &match (allowed.as_slice(), self.denied(operation)) {
                ([], []) => String::new(),
                (allow, []) => format!("  {name}: {}\n", list(allow, "  ")),
                ([], deny) => format!("  {name} {{\n    deny: {}\n  }}\n", list(deny, "    ")),
                (allow, deny) => {
                    let (allow, deny) = (list(allow, "    "), list(deny, "    "));
                    format!("  {name} {{\n    allow: {allow}\n    deny: {deny}\n  }}\n")
                }
            };
        }
        if let Some((max, ns)) = self.info.and_then(UserInfo::responses) {
            let ms = ns.div_euclid(1_000_000);
            block += &format!("  allow_responses {{ max: {max}, expires: \"{ms}ms\" }}\n");
        } else if self.adds_responses() {
            block += "  allow_responses: true\n";
        }
        block + "}\n"
    }

    fn adds_responses(&self) -> bool {
        self.info.and_then(UserInfo::responses).is_none() && !self.allowed(Operation::Publish).is_empty()
    }

    fn commands(&self, JwtUser { name, account }: &JwtUser) -> String {
        let user = format!("--account {} --name {}", shell_quoted(account), shell_quoted(name));
        let mut flags = if self.adds_responses() { " --allow-pub-response" } else { "" }.to_owned();
        for (operation, flag) in [(Operation::Publish, "--allow-pub"), (Operation::Subscribe, "--allow-sub")]
        {
            let list = Vec::from_iter(self.allowed(operation)).join(",");
            if !list.is_empty() {
                flags += &format!(" \\\n  {flag} {}", single_quoted(&list));
            }
        }
        let edit = if flags.is_empty() { flags } else { format!("nsc edit user {user}{flags}\n") };
        format!("{edit}nsc generate creds {user} --output-file {}\n", shell_quoted(&format!("{name}.creds")))
    }
}

fn quoted(subject: &str) -> String {
    format!("{:?}", printable(subject))
}
