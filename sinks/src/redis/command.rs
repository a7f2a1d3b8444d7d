//! Commands and scripts in the form that the server reads: an array of strings in RESP2. Pure code.

use std::io::Write as _;

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use crate::hex::hex;

/// A command with its arguments.
pub(super) struct RedisCommand {
    /// Number of strings, including the name.
    count: usize,
    strings: Vec<u8>,
}

impl RedisCommand {
    pub(super) fn new(name: &str) -> Self {
        let empty = RedisCommand {
            count: 0,
            strings: Vec::new(),
        };
        empty.with([name])
    }

    /// Appends arguments.
    pub(super) fn with(mut self, arguments: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        for argument in arguments {
            self.push(argument.as_ref());
        }
        self
    }

    fn push(&mut self, argument: &[u8]) {
        self.count += 1;
        write_length(&mut self.strings, b'$', argument.len());
        self.strings.extend_from_slice(argument);
        self.strings.extend_from_slice(b"\r\n");
    }

    /// Appends the bytes of the command to `output`.
    pub(super) fn encode(&self, output: &mut Vec<u8>) {
        write_length(output, b'*', self.count);
        output.extend_from_slice(&self.strings);
    }
}

fn write_length(output: &mut Vec<u8>, kind: u8, length: usize) {
    output.push(kind);
    write!(output, "{length}\r\n").expect("a vector takes all bytes");
}

/// A Lua script. The server keeps it under its SHA-1 hash.
pub(super) struct Script {
    source: &'static str,
    hash: String,
}

impl Script {
    pub(super) fn new(source: &'static str) -> Self {
        let hash = hex(digest(&SHA1_FOR_LEGACY_USE_ONLY, source.as_bytes()).as_ref());
        Script { source, hash }
    }

    /// The command that gives the script to a server.
    pub(super) fn load(&self) -> RedisCommand {
        RedisCommand::new("SCRIPT").with(["LOAD", self.source])
    }

    /// The command that runs the loaded script. Its arguments are yet to be appended.
    pub(super) fn call(&self, keys: &[&str]) -> RedisCommand {
        let command = RedisCommand::new("EVALSHA").with([&self.hash, &keys.len().to_string()]);
        command.with(keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(command: &RedisCommand) -> Vec<u8> {
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        bytes
    }

    #[test]
    fn arguments_may_be_empty_or_contain_any_byte() {
        let command = RedisCommand::new("SET").with([&b""[..], b"\r\n\xff"]);
        assert_eq!(
            bytes(&command),
            b"*3\r\n$3\r\nSET\r\n$0\r\n\r\n$3\r\n\r\n\xff\r\n"
        );
    }

    #[test]
    fn a_script_is_called_by_the_hash_that_redis_gives_it() {
        let hash = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
        let expected = RedisCommand::new("EVALSHA").with([hash, "1", "key"]);
        let call = Script::new("return 1").call(&["key"]);
        assert_eq!(bytes(&call), bytes(&expected));
    }
}
