//! Turns the steps that the [`policy`](super::policy) selects into commands for the helper, in each
//! directory that shows the znode. No I/O.

use znodefs_file_view::FileKind;
use znodefs_wire::{Zxid, path};

use super::case::Case;
use super::intents::{Intent, OUTSIDE, OUTSIDE_NAME, ReplayStep, Vanishing};
use super::policy::{Course, State, Step, Target, decide};
use crate::cache::inode_table::InodeTable;
use crate::cache::{Dentry, Inode, ROOT};
use crate::events::announced::{Announced, AnnouncedKind};
use crate::events::remote_changes::LocalChange;
use crate::events::rename_detector::Rename;
use crate::kernel::{InodeNo, ReplayAction, ReplayCommand};
use crate::naming;
use crate::view::KernelView;
use crate::view::aliases::Relayed;
use crate::view::renames::NewName;
use crate::znode::{Shape, Znode};

/// A name in a directory that the kernel holds.
#[derive(Clone)]
struct Place {
    parent: InodeNo,
    /// The path of the directory in the mount.
    directory: String,
    name: String,
}

impl Place {
    fn outside(name: String) -> Place {
        Place { parent: OUTSIDE, directory: OUTSIDE_NAME.into(), name }
    }

    fn step(&self, action: ReplayAction, intent: Intent) -> ReplayStep {
        let Place { parent, directory, name } = self.clone();
        let command = ReplayCommand { directory, name, action };
        ReplayStep { parent, command, intent, source: None }
    }

    fn create(&self, path: &str, shape: Shape, now: &Znode) -> ReplayStep {
        let action = match shape {
            Shape::File if now.is_unfinished() => ReplayAction::BeginFile,
            _ => creation(shape, now.stat.data_length == 0),
        };
        self.step(action, Intent::Appear { shape, path: path.into(), znode: now.clone() })
    }

    fn modify(&self, path: &str, shape: Shape, now: &Znode) -> ReplayStep {
        let action =
            if now.is_finished_empty() { ReplayAction::Close } else { modification(shape) };
        self.step(action, Intent::Modify { shape, path: path.into(), znode: now.clone() })
    }

    /// Returns the step that raises `IN_MOVED_TO` for a link, and leaves its inode as it is.
    fn move_link_in(&self, path: &str) -> ReplayStep {
        // Replays in other directories may run at the same time.
        let Place { directory, name, .. } = Place::outside(format!("link-{}", self.parent));
        let source = Intent::Placeholder { shape: Shape::Link, path: path.into(), appears: false };
        let step = self.step(ReplayAction::RenameFrom { directory, name }, Intent::Vacant);
        ReplayStep { source: Some((OUTSIDE, source)), ..step }
    }

    fn remove(&self, case: &Case<'_>, shape: Shape, held: Option<&Inode>, how: Step) -> ReplayStep {
        let vanishing = Vanishing {
            shape,
            inode: held.map(|held| held.number),
            path: case.znode.into(),
            znode_remains: how == Step::Hide,
            gone_before: case.gone_before(),
        };
        self.step(removal(shape), Intent::Vanish(vanishing))
    }
}

/// Returns a znode's name in each accessed inode of its parent directory, such as `d` and `d@dir`.
fn places(view: &KernelView, znode: &str) -> Vec<Place> {
    let name = path::name(znode);
    let parents =
        path::parent(znode).into_iter().flat_map(|parent| view.former_directories(parent));
    let shows = |parent: &&Inode| parent.is_accessed && !view.is_hidden(&parent.path, name);
    let place = |parent: &Inode| {
        let name = naming::file_name(name, parent.is_root())?;
        let directory = view.inodes().shown_path(parent.number)?;
        Some(Place { parent: parent.number, directory, name })
    };
    parents.filter(shows).filter_map(place).collect()
}

/// Returns the steps that update the kernel after a change of a znode.
pub fn change(view: &KernelView, case: &Case<'_>) -> Vec<ReplayStep> {
    as_reported(view.announced(), case, closed_change(view, case))
}

/// Leaves out the close of a file that its writer still has open.
fn as_reported(announced: &Announced, case: &Case<'_>, steps: Vec<ReplayStep>) -> Vec<ReplayStep> {
    if case.omits_close(announced) {
        steps.into_iter().flat_map(without_close).collect()
    } else {
        steps
    }
}

/// Returns steps that cause the same inotify events as `step`, except for `IN_CLOSE_WRITE`.
fn without_close(step: ReplayStep) -> Vec<ReplayStep> {
    let ReplayCommand { directory, name, action } = step.command.clone();
    let place = Place { parent: step.parent, directory, name };
    match (action, step.intent.clone()) {
        (ReplayAction::Modify | ReplayAction::Close, intent) => {
            vec![place.step(ReplayAction::Write, intent)]
        }
        (ReplayAction::CreateFile { .. }, Intent::Appear { shape, path, znode }) => vec![
            place.step(ReplayAction::BeginFile, step.intent),
            place.step(ReplayAction::Write, Intent::Modify { shape, path, znode }),
        ],
        _ => vec![step],
    }
}

/// Returns the steps for a change whose writer has closed the file.
fn closed_change(view: &KernelView, case: &Case<'_>) -> Vec<ReplayStep> {
    let places = places(view, case.znode).into_iter();
    if case.is_past() {
        return places.flat_map(|place| past_name_change(view, case, &place)).collect();
    }
    let mut steps: Vec<_> = places.flat_map(|place| name_change(view, case, &place)).collect();
    let Some(now) = case.now else { return steps };

    // A directory shows its data as the file `@data`, which needs steps of its own.
    let shows = |inode: &&Inode| {
        inode.shape.is_directory() && (inode.is_root() || inode.czxid() == now.stat.czxid)
    };
    for inode in view.inodes().at_path(case.znode).filter(shows) {
        let Some(directory) = view.inodes().shown_path(inode.number) else { continue };
        let place = Place { parent: inode.number, directory, name: naming::DATA.into() };
        let held = view.inodes().find(inode.number, naming::DATA);
        if held.is_some_and(|held| case.is_created_after_reading(held)) {
            continue;
        }
        let state = case.data_state(view.announced(), now, inode, held);
        steps.extend(decide(state).iter().map(|&step| match step {
            Step::Create => place.create(case.znode, Shape::Data, now),
            Step::Modify => place.modify(case.znode, Shape::Data, now),
            Step::Remove | Step::Hide | Step::RemoveEarlier | Step::Move | Step::Refresh => {
                place.remove(case, Shape::Data, held, step)
            }
        }));
    }
    steps
}

/// Returns the steps that report new attributes of a znode.
pub fn attributes(view: &KernelView, znode: &str, now: &Znode) -> Vec<ReplayStep> {
    let root = || Place { parent: ROOT, directory: String::new(), name: ".".into() };
    let places = places(view, znode).into_iter().chain((znode == "/").then(root));
    let intent = Intent::Modify { shape: now.shape(None), path: znode.into(), znode: now.clone() };
    let named = places.map(|place| place.step(ReplayAction::Touch, intent.clone()));
    named.chain(view.aliases(znode).map(|alias| relay(alias, Relayed::Attributes))).collect()
}

/// Returns the steps for a znode's own name and for `NAME@dir`.
fn name_change(view: &KernelView, case: &Case<'_>, place: &Place) -> Vec<ReplayStep> {
    let Case { znode, now, .. } = *case;
    let mut steps = Vec::new();

    let alias = Place { name: format!("{}@dir", place.name), ..place.clone() };
    let held = view
        .inodes()
        .find(alias.parent, &alias.name)
        .filter(|inode| !case.is_created_after_reading(inode));
    if held.is_some_and(|held| now.is_none_or(|now| now.stat.czxid != held.czxid())) {
        steps.push(alias.remove(case, Shape::AsDirectory, held, Step::Remove));
    }

    let held = view.inodes().find(place.parent, &place.name);
    if held.is_some_and(|held| case.is_created_after_reading(held))
        || view.changes().is_overtaken(znode)
    {
        return steps;
    }

    let shape = |now: &Znode| now.shape(held.and_then(Inode::held_directory));
    let state = case.state(view.announced(), held);
    for &step in decide(state) {
        steps.extend(match step {
            Step::Create => now.map(|now| place.create(znode, shape(now), now)),
            Step::Modify => now.map(|now| place.modify(znode, shape(now), now)),
            Step::RemoveEarlier => {
                let is_file = view
                    .announced()
                    .child(znode)
                    .is_some_and(|child| child.kind == AnnouncedKind::File);
                let shape = if is_file { Shape::File } else { Shape::Directory };
                Some(place.step(
                    removal(shape),
                    Intent::Placeholder { shape, path: znode.into(), appears: false },
                ))
            }
            Step::Move | Step::Refresh => None,
            Step::Remove | Step::Hide => {
                Some(place.remove(case, old_shape(view.announced(), znode, held), held, step))
            }
        });
    }

    // A link has no `IN_CLOSE_WRITE`, so watchers wait for the `mv` that publishes it. A comparison
    // cannot tell whether there was one.
    let is_link = now.is_some_and(|now| shape(now) == Shape::Link);
    if is_link && matches!(state, State::Compared { .. }) && !decide(state).is_empty() {
        steps.push(place.move_link_in(znode));
    }
    steps
}

/// Like [`name_change`] for a znode that is gone.
fn past_name_change(view: &KernelView, case: &Case<'_>, place: &Place) -> Vec<ReplayStep> {
    let Case { znode, remote, ref later, .. } = *case;
    if view.changes().is_overtaken(znode) {
        return Vec::new();
    }
    let held = view.inodes().find(place.parent, &place.name);
    let moved = view.inodes().find_former(Dentry::new(place.parent, &place.name));
    let moved = moved
        .or(held.filter(|held| view.new_name(held) == NewName::Pending))
        .filter(|inode| inode.shape.is_leaf());
    let held = held.filter(|held| {
        case.existed_at_change(held.czxid()) && !case.is_created_after_reading(held)
    });
    let old = old_shape(view.announced(), znode, held);
    let stand_in = |shape| Intent::Placeholder { shape, path: znode.into(), appears: false };

    let command = |&step: &Step| match (step, held) {
        (Step::Create, _) => {
            let seen = if remote.was_there { None } else { held.map(|held| held.shape) };
            let written = (remote.is_changed || later.is_set).then_some(Shape::File);
            // The znode is gone, so its type comes from the best evidence that is left.
            let shape = remote.suffixed.or(seen).or(case.former_shape).or(written);
            let shape = shape.unwrap_or(view.announced().likely_shape(znode));
            let action = match shape {
                Shape::File if later.is_set && !remote.is_changed => ReplayAction::BeginFile,
                _ => creation(shape, !remote.is_changed),
            };
            place.step(action, Intent::Placeholder { shape, path: znode.into(), appears: true })
        }
        (Step::Modify, Some(held)) => {
            let path = znode.into();
            let znode = held.znode.clone();
            place.step(modification(old), Intent::Modify { shape: old, path, znode })
        }
        (Step::Modify, None) => {
            let intent = moved.map_or(stand_in(old), |moved| Intent::Inode(moved.number));
            place.step(modification(old), intent)
        }
        (_, Some(_)) => place.remove(case, old, held, step),
        (_, None) => place.step(removal(old), stand_in(old)),
    };
    decide(case.past_state(old)).iter().map(command).collect()
}

/// The two halves of the replay of a remote `rm f`, after a local program has already created `f`
/// again. Watchers got that `IN_CREATE` too early, so the removal is replayed, and then the
/// creation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Late {
    Removal,
    Creation,
}

/// Returns the steps for one half of a [`Late`] replay.
pub fn late_step(view: &KernelView, case: &Case<'_>, half: Late) -> Vec<ReplayStep> {
    if view.changes().overtaken_by(case.znode) != Some(LocalChange::Created) {
        return Vec::new();
    }
    let appears = half == Late::Creation;
    // A creation with a suffix has its own queued replay for the real name.
    if appears && case.later.is_suffixed {
        return Vec::new();
    }

    let step = |place: Place| {
        let held = view.inodes().find(place.parent, &place.name);
        let shape = old_shape(view.announced(), case.znode, held);
        let path = case.znode.into();
        let intent = match held {
            Some(held) if appears => Intent::Appear { shape, path, znode: held.znode.clone() },
            _ => Intent::Placeholder { shape, path, appears },
        };
        let action = match shape {
            _ if !appears => removal(shape),
            Shape::File => ReplayAction::BeginFile,
            Shape::Data => ReplayAction::CreateFile { is_empty: true },
            Shape::Directory | Shape::AsDirectory => ReplayAction::CreateDirectory,
            Shape::Link => ReplayAction::CreateLink,
        };
        place.step(action, Intent::Late(intent.into()))
    };
    places(view, case.znode).into_iter().map(step).collect()
}

/// Returns the type under which programs know a name.
fn old_shape(announced: &Announced, znode: &str, held: Option<&Inode>) -> Shape {
    let announced = announced.child(znode).unwrap_or_default();
    held.map_or(announced.kind.shape(), |held| held.shape)
}

/// A rename as the policy sees it, with the commands for [`Step::Move`].
pub struct RenamePlan {
    pub state: State,
    /// The type of the renamed file or directory.
    pub shape: Shape,
    pub step: ReplayStep,
    pub look_up_source: ReplayStep,
    /// The inode that has moved with the rename.
    pub moved: Option<InodeNo>,
}

/// Plans the replay of a rename. `target` is the case of its new path. With `closes`, a moved file
/// is reported as written too.
pub fn rename(view: &KernelView, rename: &Rename, target: &Case<'_>, closes: bool) -> RenamePlan {
    let mut sources = places(view, &rename.from);
    let mut targets = places(view, &rename.to);
    // A rename has one source and one target, but `NAME@dir` may show a directory twice.
    let is_placed = sources.len().max(targets.len()) == 1;
    let from = sources.pop().unwrap_or_else(|| Place::outside("from".into()));
    let to = targets.pop().unwrap_or_else(|| Place::outside("to".into()));

    // `moved` has followed the rename to the new znode. `left` still has the source's dentry.
    let moved = view.rename_source(rename);
    let left = view
        .inodes()
        .find(from.parent, &from.name)
        .filter(|inode| inode.existed_at() < rename.zxid);
    let now = if target.is_past() { None } else { target.now };
    let shape = renamed_shape(view.announced(), rename, moved.or(left), now);

    // The znode at the target must still be the renamed one, or have moved on with later changes.
    let fits = now.map_or(target.is_past() || moved.is_some(), |now| {
        now.stat.czxid <= rename.zxid && now.shape(None).is_directory() == shape.is_directory()
    });
    let inode = left.map(|left| left.number);
    // A recursive watcher expects that its watch of the source is now that of the target.
    let takes_watches = if moved.is_some() {
        is_latest_change(view, &rename.from)
    } else {
        let has_other =
            shape.is_directory() && view.inodes().has_other_directory(&rename.from, inode);
        !has_other && !left.is_some_and(Inode::is_accessed_directory)
    };
    let course = if !is_placed || rename.keeps_target && shape.is_directory() {
        Course::Blocked
    } else if fits && takes_watches && is_latest_change(view, &rename.to) {
        Course::Clear
    } else {
        Course::Overtaken
    };

    let target = if rename.keeps_target {
        Target::Kept
    } else if shape.is_directory() {
        Target::NewDirectory
    } else {
        Target::NewFile
    };

    let path = (*rename.from).into();
    let leaving = match (moved, left) {
        (Some(moved), _) => Intent::Inode(moved.number),
        (None, Some(_)) => Intent::Vanish(Vanishing {
            shape,
            inode,
            path,
            znode_remains: false,
            gone_before: Zxid::ZERO,
        }),
        (None, None) => Intent::Placeholder { shape, path, appears: false },
    };

    let look_up_source = from.step(ReplayAction::LookUp, leaving.clone());
    let action = ReplayAction::RenameFrom { directory: from.directory, name: from.name };
    let mut step = to.step(action, Intent::Arrive(rename.clone()));
    step.source = Some((from.parent, leaving));
    RenamePlan {
        moved: moved.map(|inode| inode.number),
        state: State::Renamed { course, target, closes },
        shape,
        step,
        look_up_source,
    }
}

/// Returns the type of what a rename has moved, from the best evidence: the source's inode, the
/// target's present state, or the announced type of the source.
fn renamed_shape(
    announced: &Announced,
    rename: &Rename,
    source: Option<&Inode>,
    now: Option<&Znode>,
) -> Shape {
    match (source, now, announced.child(&rename.from)) {
        (Some(source), _, _) => source.shape,
        (None, Some(now), _) => now.shape(None),
        (None, None, Some(child)) if !rename.keeps_target => child.kind.shape(),
        (None, None, _) => Shape::File,
    }
}

/// Returns whether programs can know no later state of a path than the one being replayed: no
/// events were lost, and no local change has overtaken the replay.
fn is_latest_change(view: &KernelView, znode: &str) -> bool {
    view.announced().missed_of(znode).is_none() && !view.changes().is_overtaken(znode)
}

/// Returns the steps that report a new value to the watchers of the inodes that a rename has
/// replaced ([`Step::Refresh`]).
pub fn refresh(inodes: &InodeTable, rename: &Rename, source: Option<InodeNo>) -> Vec<ReplayStep> {
    let is_replaced = |inode: &&Inode| {
        inode.is_accessed && inode.is_replaced_since(rename.zxid) && Some(inode.number) != source
    };
    inodes.linked_at(&rename.to).filter(is_replaced).map(modify_unnamed).collect()
}

/// Returns the step that reports a new value to the watchers of a file, but not of its directory.
fn modify_unnamed(file: &Inode) -> ReplayStep {
    let place = Place::outside(file.number.to_string());
    place.step(modification(file.shape), Intent::Inode(file.number))
}

/// Returns the inode of a directory if it counts as accessed and the helper can reach it by path.
pub(crate) fn revealed(view: &KernelView, directory: &str) -> Option<InodeNo> {
    let is_shown =
        |inode: &&Inode| inode.is_accessed && view.inodes().shown_path(inode.number).is_some();
    view.former_directories(directory).into_iter().find(is_shown).map(|inode| inode.number)
}

/// Like [`revealed`], and counts a lookup, so that the inode stays in the table.
pub fn pin_revealed(view: &mut KernelView, directory: &str) -> Option<InodeNo> {
    let number = revealed(view, directory)?;
    view.look_up_again(number).map(|inode| inode.number)
}

/// Counts a lookup of a directory as if a program had made it. Returns the inode, and the step that
/// gives the kernel its dentry.
pub fn look_up(view: &mut KernelView, path: &str, znode: Znode) -> Option<(InodeNo, ReplayStep)> {
    if !znode.shape(None).is_directory() {
        return None;
    }
    let place = places(view, path).pop()?;
    // The parent's inode has another path while its own rename waits for its replay.
    if Some(&*view.inodes().get(place.parent)?.path) != path::parent(path) {
        return None;
    }

    let dentry = Dentry::new(place.parent, &place.name);
    let number = view.add_lookup(dentry, Shape::Directory, path, znode).number;
    Some((number, place.step(ReplayAction::LookUp, Intent::Inode(number))))
}

/// Returns the steps that report a new value to the watchers of a file's aliases.
pub(crate) fn modify_aliases(view: &KernelView, case: &Case<'_>) -> Vec<ReplayStep> {
    let is_set = case.remote.is_changed || case.remote.compared.is_some();
    // With a long queue, a rename that deletes its target is replayed as separate deletions and
    // creations.
    let is_replaced = |alias: &Inode| {
        case.remote.was_there && case.remote.zxid.is_some_and(|zxid| alias.is_replaced_since(zxid))
    };
    let is_due = |alias: &&Inode| !alias.shape.is_directory() && (is_set || is_replaced(alias));
    let steps = view.aliases(case.znode).filter(is_due).map(modify_unnamed).collect();
    as_reported(view.announced(), case, steps)
}

/// Returns the step that reports a change to the watchers of an alias, but not of its directory.
pub fn relay(alias: &Inode, change: Relayed) -> ReplayStep {
    // Append the kind of change: a concurrent replay may use the bare inode number as its name.
    let place = Place::outside(format!("{}-{change:?}", alias.number));
    let intent = Intent::Inode(alias.number);
    let action = match change {
        Relayed::Write => ReplayAction::Write,
        Relayed::Close => ReplayAction::Close,
        Relayed::Attributes => ReplayAction::Touch,
        Relayed::Removal => removal(alias.shape),
        Relayed::Move => {
            let action = ReplayAction::RenameFrom { directory: place.directory, name: place.name };
            let step = Place::outside("moved".into()).step(action, Intent::Vacant);
            return ReplayStep { source: Some((OUTSIDE, intent)), ..step };
        }
    };
    place.step(action, intent)
}

/// Returns the step that sends `IN_DELETE_SELF` for a deleted inode that has lost its dentry.
/// Watchers of its directory get no event.
pub fn remove_displaced(number: InodeNo, shape: Shape) -> ReplayStep {
    Place::outside(number.to_string()).step(removal(shape), Intent::Inode(number))
}

fn creation(shape: Shape, is_empty: bool) -> ReplayAction {
    match shape.kind() {
        FileKind::Directory => ReplayAction::CreateDirectory,
        FileKind::Link => ReplayAction::CreateLink,
        _ => ReplayAction::CreateFile { is_empty },
    }
}

fn modification(shape: Shape) -> ReplayAction {
    if shape == Shape::Link { ReplayAction::ModifyLink } else { ReplayAction::Modify }
}

fn removal(shape: Shape) -> ReplayAction {
    if shape.is_directory() { ReplayAction::RemoveDirectory } else { ReplayAction::Unlink }
}
