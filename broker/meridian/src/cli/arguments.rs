//! Reads the command line. The options that name the API may also stand before the command, as
//! those of `kubectl` and `docker` do.

use std::ffi::OsString;

use clap::Parser;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Options that all commands for a running node have. Each takes one value.
pub(super) const API_OPTIONS: [&str; 3] = ["--api", "--token", "--api-user"];

/// Parses `arguments`. An option for the API that is unknown in its place is tried at the end.
pub(super) fn parse<P: Parser>(mut arguments: Vec<OsString>) -> Result<P, clap::Error> {
    let mut parsed = P::try_parse_from(&arguments);
    for _ in API_OPTIONS {
        let Some(option) = parsed.as_ref().err().and_then(misplaced) else {
            break;
        };
        move_to_end(&mut arguments, option);
        parsed = P::try_parse_from(&arguments);
    }
    parsed
}

/// Whether the command line itself, and not the environment, has one of these options.
pub(super) fn has_option(names: &[&str]) -> bool {
    let mut options = std::env::args_os().take_while(|argument| argument != "--");
    options.any(|argument| {
        let name = argument.to_str().and_then(|text| text.split('=').next());
        name.is_some_and(|name| names.contains(&name))
    })
}

/// The option for the API that `error` calls unknown.
fn misplaced(error: &clap::Error) -> Option<&'static str> {
    let Some(ContextValue::String(unknown)) = error.get(ContextKind::InvalidArg) else {
        return None;
    };
    let option = API_OPTIONS.into_iter().find(|option| option == unknown);
    option.filter(|_| error.kind() == ErrorKind::UnknownArgument)
}

/// Moves `option` and its value behind the other options.
fn move_to_end(arguments: &mut [OsString], option: &str) {
    let end = arguments.iter().position(|argument| argument == "--");
    let end = end.unwrap_or(arguments.len());
    let is_option = |argument: &OsString| {
        argument.to_str().and_then(|text| text.split('=').next()) == Some(option)
    };
    if let Some(at) = arguments[..end].iter().position(is_option) {
        let words = if arguments[at] == option { 2 } else { 1 };
        arguments[at..end].rotate_left(words.min(end - at));
    }
}
