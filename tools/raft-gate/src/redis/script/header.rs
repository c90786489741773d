//! The first line of a script, if it names the engine and flags: `#!lua flags=no-writes`.

/// The flags that Redis knows. All but `no-writes` are about states that a cluster doesn't have.
const FLAGS: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// Reads the first line. Returns whether the script may change keys, and the rest with the line break,
/// so that errors name the lines as the client counts them.
pub(super) fn split(text: &[u8]) -> Result<(bool, &[u8]), String> {
    if !text.starts_with(b"#!") {
        return Ok((true, text));
    }
    let end = text.iter().position(|byte| *byte == b'\n').ok_or("Invalid script shebang")?;
    let line = String::from_utf8_lossy(&text[..end]);
    let mut words = line.split_whitespace();
    if let Some(engine) = words.next().filter(|engine| *engine != "#!lua") {
        return Err(format!("Unexpected engine in script shebang: {engine}"));
    }
    let mut may_write = true;
    for word in words {
        let Some(flags) = word.strip_prefix("flags=") else {
            return Err(format!("Unknown lua shebang option: {word}"));
        };
        for flag in flags.split(',') {
            if !FLAGS.contains(&flag) {
                return Err(format!("Unexpected flag in script shebang: {flag}"));
            }
            may_write &= flag != "no-writes";
        }
    }
    Ok((may_write, &text[end..]))
}
