//! Which directories the mirror refuses, and that it stays within its own.

use znodefs_tests::{Znoded, wait_until};

use crate::world::{LIMIT, OWN, World, view, wait_for_text, wait_until_equal};

#[test]
fn a_directory_with_other_files_or_another_mirror_is_refused() {
    let server = Znoded::start();
    let world = World::of(&server);
    world.write("mkdir empty");
    let mut mirror = world.mirror("");
    world.sh("mkdir used; touch used/.keep file").ok();
    for (arguments, reason) in [
        ("/app used", "it has files, and is not a mirror"),
        ("/app file", "exists"),
        ("/app copy", "another mirror is running there"),
        ("/app copy/empty", "it is inside the mirror"),
        (&format!("/app {}/new", world.mount.display()), "it is on a znodefs mount"),
    ] {
        world.sh(&format!("znode mirror {arguments}")).fails(reason);
    }
    assert_eq!(world.sh("ls -A used copy/empty").ok(), "copy/empty:\n\nused:\n.keep\n");
    mirror.terminate(LIMIT);
    world.sh("znode mirror /app/empty copy").fails("it is a copy of /app");
    world.sh(&format!("chown 7 copy/{OWN}; znode mirror /app copy")).fails("another user owns");
}

/// What Kubernetes does to the modes in the volume `copy` before each pod.
pub const FS_GROUP: &str = "chmod -R ug+rw copy/; find copy/ -type d -exec chmod ug+x,g+s {} +";

#[test]
fn init_containers_fill_a_volume_without_capabilities() {
    let server = Znoded::start();
    let world = World::of(&server);
    world.write(
        "mkdir d e; echo 0 | tee f d/f e/f; ln -s f link; chown -h 7:8 f e link; chmod 555 d",
    );
    world.sh("chmod 755 .; cp $(command -v znode) .").ok();
    for (user, volume_owner) in [(1000, 0), (0, 0), (0, 1000)] {
        let once = format!(
            "setpriv --reuid {user} --regid {user} --groups 2000 --bounding-set -all --inh-caps -all \
             ./znode mirror --once /app copy"
        );
        world.sh(&format!("rm -rf copy; install -d -o {volume_owner} copy")).ok();
        world.sh("mkdir -m 700 copy/lost+found; echo kept > copy/lost+found/1").ok();
        for pod in 1..=2 {
            world.write(&format!("echo {pod} | tee f d/f"));
            world.sh(&format!("chgrp -hR 2000 copy; {FS_GROUP}; {once}")).ok();
            let shown =
                world.sh(&format!("cd copy; cat link d/f lost+found/1; stat -c %a d e/f {OWN}"));
            assert_eq!(shown.ok(), format!("{pod}\n{pod}\nkept\n555\n644\n2700\n"));
        }
        assert_eq!(world.sh(&format!("{once} --exec echo changed")).ok(), "");
        world.sh(&format!("{FS_GROUP}; chown 7 copy/{OWN}/staging")).ok();
        (0..2).for_each(|_| _ = world.sh(&once).fails("another user owns"));
    }
    world.sh("mkdir -p used/{lost+found,d}; znode mirror --once /app used").fails("it has files");
    // Elsewhere it is an ordinary name.
    for change in ["mkdir lost+found", "touch lost+found/f", "rm -r lost+found"] {
        world.write(change);
        world.sh("znode mirror --once /app plain").ok();
        wait_until_equal(&world.directory.join("plain"), &world.mount.join("app"));
    }
}

#[test]
fn no_link_leads_a_change_out_of_the_copy() {
    let server = Znoded::start();
    let world = World::of(&server);
    world.sh("mkdir outside; echo kept | tee outside/f outside/g").ok();
    let outside = world.directory.join("outside");
    let before = view(&outside).unwrap();
    world.write("ln -s ../outside a; ln -s ../outside/f b; mkdir c d; echo 1 | tee c/g d/f d/g");
    let mirror = world.mirror("");

    // The tree turns links into directories and files, and a directory into a link.
    world.write("rm b; install -m 777 -o 7 /dev/null b; rm -r c; ln -s ../outside c");
    world.sh("znode create /app/a/f new").ok();
    wait_for_text(&world.copy.join("a/f"), "new");
    // A local user who owns a directory replaces it.
    world.sh("rm -r copy/d; ln -s ../outside copy/d").ok();
    world.write("echo 2 > d/f; rm d/g");
    mirror.wait_for_log("the copy is up to date");
    assert_eq!(world.sh("test ! -L copy/d; cat copy/d/*").ok(), "2\n");
    assert_eq!(view(&outside).unwrap(), before);
}

#[test]
fn no_file_or_directory_gets_a_set_id_bit() {
    let server = Znoded::start();
    let world = World::of(&server);
    world.write("touch f; chmod 6755 f; mkdir -m 3775 d; mkdir d/below");
    world.sh("mkdir -m 2755 copy; znode mirror --once /app copy").ok();
    assert_eq!(
        world.sh("stat -c %a copy copy/f copy/d copy/d/below").ok(),
        "755\n755\n1775\n755\n"
    );
}

#[test]
fn the_tree_cannot_reach_the_state_of_the_mirror() {
    let server = Znoded::start();
    let world = World::of(&server);
    let mirror = world.mirror("");
    let state = || world.sh(&format!("cd copy/{OWN}; stat -c %a .; cat source; ls")).ok();
    world.catch_up();
    wait_until("it has receipts", LIMIT, || state().contains("receipts"));
    let before = state();
    world.write(&format!("mkdir -m 777 {OWN}; echo x | tee {OWN}/source {OWN}/new"));
    mirror.wait_for_log(&format!("{OWN}/source': Operation not permitted"));
    world.write(&format!("rm -r {OWN}"));
    mirror.wait_for_log("the copy is up to date");
    assert_eq!(state(), before);
}

#[test]
fn a_mirror_whose_directory_is_removed_ends() {
    let server = Znoded::start();
    let world = World::of(&server);
    let mut mirror = world.mirror("");
    let state = world.copy.join(OWN);
    wait_until("the copy is complete", LIMIT, || state.join("complete").exists());
    world.sh("rm -r copy").ok();
    world.write("echo one > f");
    assert_eq!(mirror.wait(LIMIT).unwrap().code(), Some(1));
    mirror.wait_for_log("was removed or moved");
}
