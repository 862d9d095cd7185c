//! Recognizes a few programs, such as `tar` and `mkdir -p`, by name and command line, where their
//! system calls do not show their intent.

use znodefs_mount_core::kernel::ThreadId;

use super::processes::Processes;

/// A program that the mount recognizes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Program {
    /// cp(1), mv(1), tar(1) and their like, which create files exclusively but take no lock.
    Copier,
    Flock,
    Ln,
    /// mkdir(1) without `-p`: it must fail if the name exists.
    Mkdir,
    /// `mkdir -p` or install(1): it succeeds if the name exists, and so excludes no other process.
    Idempotent,
    /// Any other program, or one that `/proc` hides.
    #[default]
    Other,
}

/// Returns whether a program takes the name of its tool as the first argument.
fn is_multi_call(name: &str) -> bool {
    matches!(name, "busybox" | "coreutils" | "toybox")
}

/// Returns whether a command line has an option, whose long form can be abbreviated.
fn has_option(arguments: &[String], short: &[char], long: &str) -> bool {
    let matches = |option: &str| match option.strip_prefix('-') {
        Some(start) => long.starts_with(start),
        None => option.contains(short),
    };
    let options = arguments.iter().take_while(|argument| *argument != "--");
    options.filter_map(|argument| argument.strip_prefix('-')).any(matches)
}

impl Program {
    /// `arguments` returns the command line, which is read only if the name is not enough.
    fn of(name: &str, arguments: &dyn Fn() -> Vec<String>) -> Program {
        // Systems with two sets of coreutils give one a prefix, as in `gnumkdir`.
        let plain = ["gnu", "uu-", "uu_", "g"].iter().find_map(|prefix| name.strip_prefix(prefix));
        match plain.unwrap_or(name) {
            // `mv -T` renames a prepared directory into place, and copies it across file systems.
            "mv" if has_option(&arguments(), &['T'], "no-target-directory") => Program::Other,
            "cp" | "mv" | "tar" | "bsdtar" | "cpio" | "rsync" | "unzip" => Program::Copier,
            "flock" => Program::Flock,
            "ln" => Program::Ln,
            "install" => Program::Idempotent,
            "mkdir" => Program::of_mkdir(&arguments()),
            _ if is_multi_call(name) => match &arguments()[..] {
                [_, command @ ..] if command.first().is_some_and(|tool| !is_multi_call(tool)) => {
                    Program::of(&command[0], &|| command.to_vec())
                }
                _ => Program::Other,
            },
            _ => Program::Other,
        }
    }

    fn of_mkdir(arguments: &[String]) -> Program {
        // A `p` among the short options is always `-p`: no mode argument, as in `-m700`, contains
        // one.
        if has_option(arguments, &['p'], "parents") {
            Program::Idempotent
        } else if arguments.is_empty() {
            Program::Other
        } else {
            Program::Mkdir
        }
    }
}

pub(crate) fn program(processes: &dyn Processes, thread: ThreadId) -> Program {
    Program::of(&processes.command(thread), &|| processes.arguments(thread))
}

/// Returns whether the caller copies a file whose name its user has not given as the target.
pub(crate) fn copies_name(
    processes: &dyn Processes,
    thread: ThreadId,
    name: &str,
    is_exclusive: bool,
) -> bool {
    if program(processes, thread) != Program::Copier {
        return false;
    }
    let arguments = processes.arguments(thread);
    // tar names its archive anywhere, and creates only its members exclusively. The other
    // arguments of cp are sources.
    if processes.command(thread).ends_with("tar") {
        return is_exclusive || !arguments.iter().any(|argument| argument.ends_with(name));
    }
    let target = arguments.iter().rfind(|argument| !argument.starts_with('-'));
    target.and_then(|path| path.trim_end_matches('/').rsplit('/').next()) != Some(name)
}

/// Returns whether the caller is rm(1) without `-r`.
pub(crate) fn removes_only_files(processes: &dyn Processes, thread: ThreadId) -> bool {
    processes.command(thread) == "rm"
        && !has_option(&processes.arguments(thread), &['r', 'R'], "recursive")
}

/// Returns whether the caller is a command such as `rmdir name/tmp`, which has `name` only as a
/// parent directory in its operands.
pub(crate) fn removes_only_below(processes: &dyn Processes, thread: ThreadId, name: &str) -> bool {
    if !matches!(&*processes.command(thread), "rm" | "rmdir" | "unlink") {
        return false;
    }
    // 0 if an operand ends with the name.
    let depth =
        |path: &String| path.trim_end_matches('/').rsplit('/').position(|part| part == name);
    processes.arguments(thread).iter().skip(1).filter_map(depth).min() > Some(0)
}

/// Returns whether the caller is `rm -f`, which does not report a missing file.
pub(crate) fn removes_silently(processes: &dyn Processes, thread: ThreadId) -> bool {
    processes.command(thread) == "rm" && has_option(&processes.arguments(thread), &['f'], "force")
}

/// Returns whether the caller is a shell. Uses the command line, which begins with the
/// interpreter, since `comm` is the script's name.
pub(crate) fn is_shell(processes: &dyn Processes, thread: ThreadId) -> bool {
    const SHELLS: [&str; 9] = ["sh", "ash", "bash", "dash", "fish", "ksh", "ksh93", "mksh", "zsh"];
    let arguments = processes.arguments(thread);
    let mut names = arguments.iter().filter_map(|path| path.rsplit('/').next());
    // The `argv[0]` of a login shell begins with `-`.
    names
        .find(|name| !is_multi_call(name))
        .is_some_and(|name| SHELLS.contains(&name.trim_start_matches('-')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_spelling_of_a_command_is_recognized() {
        use Program::{Copier, Idempotent, Mkdir, Other};
        for (line, expected) in [
            ("mkdir app", Mkdir),
            ("mkdir -vm 700 --mode=700 up-p", Mkdir),
            ("mkdir -- -p", Mkdir),
            ("coreutils mkdir app", Mkdir),
            ("mkdir -vp app", Idempotent),
            ("mkdir app --par", Idempotent),
            ("gnumkdir --parents app", Idempotent),
            ("busybox mkdir -pm700 app", Idempotent),
            ("install -d app", Idempotent),
            ("gtar x", Copier),
            ("mv report.csv run/", Copier),
            ("mv -fT new lock", Other),
            ("python3 mkdir", Other),
            ("busybox", Other),
        ] {
            let words: Vec<_> = line.split(' ').map(String::from).collect();
            assert_eq!(Program::of(&words[0], &|| words.clone()), expected, "{line}");
        }
    }
}
