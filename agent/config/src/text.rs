//! Reads the text files that users write.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// The size limit of a file with settings or secrets, in MiB. A larger one is a mistake, such as a log or a device.
pub const SETTINGS_MIB_MAX: u64 = 16;

/// Reads UTF-8, without the byte order mark that some editors write.
pub fn read(input: impl Read, mib_max: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    input.take((mib_max << 20) + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > mib_max << 20 {
        let why = format!("it exceeds the input size limit of {mib_max} MiB");
        return Err(io::Error::new(ErrorKind::FileTooLarge, why));
    }
    let text = str::from_utf8(&bytes).map_err(|err| {
        let valid = bytes.iter().take(err.valid_up_to());
        let line = 1 + valid.filter(|byte| **byte == b'\n').count();
        let why = format!("line {line} is not valid UTF-8: save the file as UTF-8");
        io::Error::new(ErrorKind::InvalidData, why)
    })?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Reads a file with settings or secrets.
pub fn read_file(path: &Path) -> io::Result<String> {
    read(File::open(path)?, SETTINGS_MIB_MAX)
}

/// Reads the file that a command line names, where `-` is standard input.
pub fn read_argument(path: &Path, mib_max: u64) -> io::Result<String> {
    match path.as_os_str() == "-" {
        true => read(io::stdin().lock(), mib_max),
        false => read(File::open(path)?, mib_max),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(input: impl Read) -> String {
        read(input, 1).expect_err("refused").to_string()
    }

    #[test]
    fn a_byte_order_mark_is_not_part_of_the_text() {
        let text = read("\u{feff}select 1\r\n".as_bytes(), 1).expect("text");
        assert_eq!(text, "select 1\r\n");
    }

    #[test]
    fn another_encoding_is_reported_with_its_line() {
        assert!(refusal(&b"a: 1\n\n# caf\xe9\n"[..]).starts_with("line 3 is not valid UTF-8"));
        assert!(refusal(&b"\xff\xfea\0"[..]).ends_with("save the file as UTF-8"));
    }

    #[test]
    fn only_input_past_the_limit_is_refused() {
        let whole = read(io::repeat(b'a').take(1 << 20), 1).expect("text");
        assert_eq!(whole.len(), 1 << 20);
        assert!(refusal(io::repeat(b'a')).ends_with("limit of 1 MiB"));
    }
}
