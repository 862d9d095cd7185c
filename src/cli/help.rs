//! Helps users find the right command: groups the commands by task, and suggests the equivalent
//! when a user types a command name from zkCli, etcdctl or the shell.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, Error, ErrorKind};
use znodefs_common::program::help;

const GROUPS: [(&str, &[&str]); 7] = [
    ("znodes", &["get", "set", "ls", "tree", "create", "rm", "stat", "acl"]),
    ("subtrees", &["export", "import", "txn", "mirror"]),
    ("the past", &["history", "undo"]),
    ("coordination", &["lock", "locks", "elect", "watch", "wait", "register"]),
    ("a mount", &["fs"]),
    ("operators", &["ensemble", "top", "web", "access", "quota", "config", "reconfig"]),
    ("a first try", &["demo"]),
];

const OTHER_PROGRAMS: &str = "\
Other programs:
  znoded       Run a replica; also back up, restore and repair its data
  znode-mount  Mount the tree as a file system";

/// Names that users try, in lower case, and the commands that do the job.
type Guesses = [(&'static str, &'static [&'static str])];

/// Guesses after `znode`.
const ABOUT_ZNODES: &Guesses = &[
    ("cat read show head less", &["znode get"]),
    ("put update edit echo", &["znode set", "znode create"]),
    ("write", &["znode set", "znode create", "znode fs write"]),
    ("mkdir touch mk new", &["znode create"]),
    ("add", &["znode create", "znode ensemble add"]),
    ("delete del remove rmdir unlink", &["znode rm"]),
    ("deleteall rmr", &["znode rm -r"]),
    ("list dir ls2 ll children", &["znode ls"]),
    ("find grep search", &["znode tree --data"]),
    ("du df size getallchildrennumber", &["znode ls --sizes"]),
    ("exists test", &["znode stat"]),
    ("sync", &["znode get --sync"]),
    ("cp copy mv move rename dump load", &["znode export", "znode import"]),
    ("getacl getfacl", &["znode acl get"]),
    ("setacl setfacl chmod chown", &["znode acl set", "znode access"]),
    ("user role auth", &["znode access", "znode ensemble add"]),
    ("addauth login", &["znode --credentials FILE"]),
    ("connect", &["znode --servers HOST:PORT"]),
    ("setquota listquota delquota", &["znode quota"]),
    ("addwatch tail", &["znode watch"]),
    ("multi transaction", &["znode txn"]),
    ("flock", &["znode fs flock", "znode lock"]),
    ("lslocks lsof", &["znode locks"]),
    ("unlock break release", &["znode locks --break"]),
    ("lease", &["znode register"]),
    ("make-mirror", &["znode mirror"]),
    ("mount", &["znode-mount"]),
    ("umount unmount", &["fusermount3 -u"]),
    (
        "completion completions complete autocomplete",
        &[
            "znode --generate complete-bash",
            "znode --generate complete-zsh",
            "znode --generate complete-fish",
        ],
    ),
    ("man manual", &["znode --generate man"]),
    ("ui console dashboard", &["znode web"]),
];

/// Guesses after `znode` or `znode ensemble`. After `znode`, [`ABOUT_ZNODES`] comes first.
const ABOUT_SERVERS: &Guesses = &[
    ("health endpoint alarm check ping ruok", &["znode ensemble status --strict"]),
    ("info cluster leader srvr mntr stats list ls nodes servers", &["znode ensemble status"]),
    ("member members", &["znode ensemble status", "znode reconfig"]),
    ("remove rm delete", &["znode ensemble revoke", "znode reconfig --remove ID"]),
    ("reconfig", &["znode reconfig"]),
    ("top metrics", &["znode top"]),
    ("who ps sessions session connections cons getephemerals", &["znode ensemble clients"]),
    ("move-leader", &["znode ensemble transfer-leader"]),
    ("version", &["znode --version", "znode ensemble status"]),
    ("history log logs blame", &["znode history"]),
    ("backup snapshot", &["znoded backup"]),
    ("restore", &["znoded restore"]),
    ("undo undelete rollback revert", &["znode undo"]),
    ("inspect fsck", &["znoded inspect"]),
    ("repair", &["znoded repair"]),
    ("recover", &["znoded recover"]),
    ("server serve start", &["znoded"]),
];

/// Replaces the help or the suggestion that clap has found for `arguments`.
pub fn improve(mut error: Error, command: Command, arguments: &[OsString]) -> Error {
    if let ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand =
        error.kind()
    {
        let command = grouped(help::fitted(command, arguments), help::is_short(arguments));
        return command.try_get_matches_from(arguments).err().unwrap_or(error);
    }
    if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand)
        && let Some(meant) = guess(&command, arguments, word)
    {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(meant));
    }
    error
}

fn guess(command: &Command, arguments: &[OsString], word: &str) -> Option<Vec<String>> {
    let mut before = arguments.iter().take_while(|argument| *argument != word);
    let is_nested = match before.find_map(|argument| command.find_subcommand(argument)) {
        Some(outer) if outer.get_name() != "ensemble" => return None,
        outer => outer.is_some(),
    };
    let word = word.to_lowercase();

    let about_znodes = if is_nested { &[] } else { ABOUT_ZNODES };
    let mut guesses = about_znodes.iter().chain(ABOUT_SERVERS);
    match guesses.find(|(names, _)| names.split(' ').any(|name| name == word)) {
        Some((_, meant)) => Some(meant.iter().map(ToString::to_string).collect()),
        None => {
            let meant = command.find_subcommand("ensemble")?.find_subcommand(&word)?;
            Some(vec![format!("znode ensemble {meant}")])
        }
    }
}

/// Replaces clap's list of commands, which has no groups.
fn grouped(command: Command, is_short: bool) -> Command {
    let summary = |name: &&str| {
        Some(format!("  {name:<9} {}\n", command.find_subcommand(name)?.get_about()?))
    };
    let groups = GROUPS.map(|(task, names)| {
        let heading = format!("Commands for {task}:");
        if is_short {
            format!("{heading:<27} {}", names.join(", "))
        } else {
            format!("{heading}\n{}", names.iter().filter_map(summary).collect::<String>())
        }
    });

    command
        .before_help(help::fit_text(&format!(
            "{}\n\n{OTHER_PROGRAMS}",
            groups.join("\n").trim_end()
        )))
        .help_template("{about}\n\n{usage-heading} {usage}\n\n{before-help}{all-args}{after-help}")
        .override_usage("znode [OPTIONS] <COMMAND>")
        .mut_subcommands(|command| command.hide(true))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_command_is_in_a_group() {
        let command = super::super::definition();
        let all: BTreeSet<_> = command.get_subcommands().map(Command::get_name).collect();
        assert_eq!(all, GROUPS.iter().flat_map(|(_, names)| *names).copied().collect());
    }
}
