//! Without `--acl`, a new znode is as private as its directory.

use znodefs_tests::on_znoded;

use crate::znode::Service;

fn a_new_znode_in_a_private_directory_is_private(service: &Service) {
    let ann = "znode() { command znode --auth digest:ann:pw \"$@\"; }";
    let script = "set -e; znode create --acl auth::cdrwa /private; znode create -p /open/x/k x
        for top in /private /open; do
            znode create $top/a x; znode create -p $top/b/c x; znode create -s $top/b/ x
            znode set --create $top/d x; printf 'create %s\\n' $top/e $top/e/f | znode txn
            znode export --no-acl /open/x | znode import $top/i/j
            znode register $top/g/h sh -c '! znode get $ZNODE_REGISTERED_PATH' 2>&1 || echo readable
        done
        znode create --acl world:anyone:r /private/wanted x";
    let said = service.sh(&format!("{ann}; {script}")).ok();
    assert_eq!((said.matches("not permitted").count(), said.matches("readable").count()), (1, 1));
    for path in ["a", "b", "b/c", "b/0000000001", "d", "e", "e/f", "g", "i", "i/j", "i/j/k"] {
        service.sh(&format!("znode get /private/{path}")).fails("not permitted");
        service.sh(&format!("znode get /open/{path} && {ann}; znode get /private/{path}")).ok();
    }
    service.sh("znode get /private/wanted").ok();
}

fn an_imported_znode_without_an_acl_is_as_private_as_its_directory(service: &Service) {
    let ann = "znode() { command znode --auth digest:ann:pw \"$@\"; }";
    let script = r"set -e; znode create /top; znode create --acl auth::cdrwa /top/old
        printf '%s\n' 'znodefs export 1' 'znode .' end | znode import /top/old/f
        printf '%s\n' 'znodefs export 1' 'znode .' 'znode f' 'znode old' 'acl auth::cdrwa' 'znode old/f' 'znode old/d' \
            'znode old/d/f' 'znode new' 'acl auth::cdrwa' 'znode new/f' 'znode old/public' \
            'acl world:anyone:cdrwa' 'znode old/public/f' end | znode import /top
        znode export /top | znode import /copy
        text=$(znode export /top/old/public); znode rm -r /top/old/public
        znode import /top/old/public <<< $text
        printf '%s\n' 'znodefs export 1' 'znode .' 'znode f' 'znode pw' end | znode import /top/old";
    service.sh(&format!("{ann}; {script}")).ok();
    for path in ["old", "old/pw", "old/f", "old/d", "old/d/f", "new/f"] {
        service.sh(&format!("znode get /top/{path}")).fails("not permitted");
        service.sh(&format!("{ann}; znode get /top/{path}")).ok();
    }
    service
        .sh("znode get /top/f && znode get /top/old/public/f && znode get /copy/old/public/f")
        .ok();
}

on_znoded![|server| &super::Service::of(server);
    a_new_znode_in_a_private_directory_is_private,
    an_imported_znode_without_an_acl_is_as_private_as_its_directory,
];
