//! Tests of the text format: what is written is read back, and errors name their line.

use proptest::prelude::*;

use super::*;

fn parse_all(text: &[u8]) -> Result<Vec<Block>, LineError> {
    let mut blocks = Vec::new();
    parse(text, 1000, |mut block, _| {
        block.acl = block.acl.map(|acl| if acl.is_empty() { Acl::open() } else { acl });
        blocks.push(block);
        Ok(())
    })?;
    Ok(blocks)
}

fn format_all(blocks: &[Block]) -> String {
    let lines = blocks
        .iter()
        .flat_map(|block| format_block(&block.path, block.data.as_deref(), block.acl.as_deref()));
    format!("{HEADER}\n{}{END}\n", lines.map(|line| line + "\n").collect::<String>())
}

fn blocks() -> impl Strategy<Value = Vec<Block>> {
    let text = "([ \t\r\n\"\\\\#a\u{1b}\u{a0}\u{feff}\u{2028}😀]|end|znode ){0,20}";
    let data = prop_oneof![text.prop_map(String::into_bytes), any::<Vec<u8>>()];
    let entry = (text, 0..32).prop_map(|(id, bits)| Acl {
        permissions: Permissions(bits),
        scheme: "x509".into(),
        id,
    });
    let acl = prop_oneof![Just(Acl::open()), prop::collection::vec(entry, 1..3)];
    let block = ("/|(/[ \"#a\\\\\u{a0}é]{1,4}){1,3}", prop::option::of(data), acl);
    let block = block.prop_map(|(path, data, acl)| Block {
        path,
        data,
        acl: Some(acl),
        ..Block::default()
    });
    prop::collection::vec(block, 0..5)
}

proptest! {
    #[test]
    fn znodes_survive_editors_of_any_system(blocks in blocks()) {
        let text = format_all(&blocks);
        prop_assert!(!text.contains(|one| is_unsafe(one) && one != '\n' && one != '\t'));
        let windows = text.lines().map(|line| format!("{}\r\n", line.trim_end()));
        let windows = format!("\u{feff}{}", windows.collect::<String>());
        let utf16 = |encode: fn(u16) -> [u8; 2]| windows.encode_utf16().flat_map(encode).collect();
        let saved: [Vec<u8>; 4] =
            [text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), windows.clone().into()];
        for bytes in saved {
            prop_assert_eq!(&parse_all(&bytes).unwrap(), &blocks);
        }
    }

    #[test]
    fn a_truncated_text_is_rejected(blocks in blocks(), cut in any::<prop::sample::Index>()) {
        let text = format_all(&blocks);
        prop_assert!(parse_all(&text.as_bytes()[..cut.index(text.len() - 1)]).is_err());
    }
}

#[test]
fn errors_name_their_line() {
    let long = format!("znode a\n  data {}", "x".repeat(1001));
    let longer = "x".repeat(10_000);
    for (body, line, reason) in [
        ("  data x", 2, "expected 'znode PATH'"),
        ("# note\n\nznode /a", 4, "relative path"),
        ("znode a/../b", 2, "invalid path 'a/../b'"),
        ("znode a\n  date x", 3, "unknown keyword 'date'"),
        ("znode a\n  data \"x", 3, "JSON string"),
        ("znode a\n  base64 !", 3, "invalid base64"),
        ("znode a\n  acl world:anyone:x", 3, "invalid ACL entry"),
        ("znode a\n  acl digest:alice:x:r", 3, "no password hash"),
        ("end\nznode a", 3, "text after"),
        (&long, 3, "value too large"),
        (&longer, 2, "line too long"),
    ] {
        let error = parse_all(format!("{HEADER}\n{body}\n{END}\n").as_bytes()).unwrap_err();
        assert!(error.line == line && error.reason.contains(reason), "{body}: {error}");
    }
    assert!(parse_all(b"").unwrap_err().to_string().starts_with("line 1: expected 'znodefs"));
    let error = parse_all(b"znodefs export 1\nznode \xe9\nend\n").unwrap_err();
    assert!(error.to_string().starts_with("line 2: invalid UTF-8"), "{error}");
}
