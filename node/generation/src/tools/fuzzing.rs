//! The property of the parser that its fuzz target and a seeded test check.

use serde_json::value::RawValue;

use super::{OfferedTool, ToolCallParser, ToolSyntax};

/// The strings that the bytes from 128 on map to, so that random input comes close to calls.
const PIECES: [&str; 17] = [
    "<tool_call>",
    "</tool_call>",
    "<function=f>",
    "</function>",
    "<parameter=a>",
    "<parameter=b>",
    "</parameter>",
    "[TOOL_CALLS]",
    "f[ARGS]",
    "<|python_tag|>",
    r#"{"name": "f"}"#,
    "\"",
    "\n",
    " ",
    "<",
    "é",
    "1",
];

/// Parses a completion whole and character by character, in every syntax.
///
/// # Panics
/// The results differ, or arguments are not a JSON object.
pub fn tool_calls(bytes: &[u8]) {
    let piece = |byte: &u8| match byte.checked_sub(0x80) {
        Some(number) => PIECES[usize::from(number) % PIECES.len()].to_owned(),
        None => char::from(*byte).to_string(),
    };
    let completion: String = bytes.iter().map(piece).collect();
    let characters: Vec<_> = completion.split_inclusive(|_: char| true).collect();
    let keys = ["a", "b"].map(str::to_owned).into();
    let tools = [OfferedTool { name: "f".to_owned(), parameters: None, keys, is_strict: false }];
    for syntax in ToolSyntax::ALL {
        let read = |pieces: &[&str]| {
            let mut parser = ToolCallParser::new(syntax, Vec::new(), &tools);
            let mut chunks: Vec<_> = pieces.iter().map(|piece| parser.push(piece)).collect();
            chunks.push(parser.finish());
            let text: String = chunks.iter().map(|chunk| chunk.text.as_str()).collect();
            let calls = chunks.into_iter().flat_map(|chunk| chunk.calls);
            (text, calls.map(|call| call.arguments).collect::<Vec<_>>())
        };
        let whole = read(&[completion.as_str()]);
        assert_eq!(read(&characters), whole, "{syntax:?}: {completion:?}");
        for arguments in whole.1 {
            let is_json = serde_json::from_str::<&RawValue>(&arguments).is_ok();
            assert!(is_json && arguments.trim_start().starts_with('{'), "{arguments}");
        }
    }
}
