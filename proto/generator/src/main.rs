//! Writes the Rust code of the schemas into the folder that its argument names.
//! `scripts/generate-proto` runs it in the folder `proto`.
//!
//! `protox` is a protobuf compiler in Rust, so `protoc` is not needed.

use std::error::Error;
use std::path::{Path, PathBuf};

fn main() -> Result<(), Box<dyn Error>> {
    let folder = std::env::args_os().nth(1).map(PathBuf::from);
    let folder = folder.ok_or("no folder for the code was given: run scripts/generate-proto")?;
    write_messages(&folder)?;
    write_sink_service(&folder.join("service"))
}

fn write_messages(out_dir: &Path) -> Result<(), Box<dyn Error>> {
    let mut files = Vec::new();
    for folder in std::fs::read_dir("schema/meridian")? {
        for file in std::fs::read_dir(folder?.path())? {
            files.push(file?.path());
        }
    }
    files.sort();
    let descriptors = protox::compile(files, ["schema"])?;
    let messages = descriptors.file.iter().flat_map(|file| {
        let names = file.message_type.iter().map(|message| message.name());
        names.map(|name| format!(".{}.{name}", file.package()))
    });
    // Each fix extends its open block in place, which shared bytes do not allow.
    let with_shared_bytes = messages.filter(|name| name != ".meridian.log.v1.OpenBlock");
    prost_build::Config::new()
        .out_dir(out_dir)
        .bytes(with_shared_bytes)
        // Maps are encoded in key order, so that equal states are equal bytes on every replica.
        .btree_map(["."])
        // Few messages have publisher rules. A box keeps the others small.
        .boxed(".meridian.log.v1.Message.publisher_rules")
        // Each session would have the room for a will, even without one.
        .boxed(".meridian.log.v1.Session.will")
        // No entry in a log has these fields. A box keeps them small.
        .boxed(".meridian.log.v1.MetaEntry.replaces")
        .boxed(".meridian.v1.Alert.vehicle")
        // Most sinks send none of these. A box keeps their events small.
        .boxed(".meridian.sink.v1.Event.correction")
        .boxed(".meridian.sink.v1.Event.figures")
        .boxed(".meridian.sink.v1.Event.message")
        // These are rare. Boxes keep all other events and commands small.
        .boxed(".meridian.log.v1.Event.body.alert")
        .boxed(".meridian.log.v1.Event.body.correction")
        .boxed(".meridian.log.v1.Command.body.repair")
        .boxed(".meridian.log.v1.MetaEntry.change_accounts")
        .boxed(".meridian.log.v1.MetaEntry.erase_former_fences")
        .boxed(".meridian.log.v1.ChangeHistory.archived")
        // The largest command, and the most frequent one. It is moved a dozen times on each node.
        .boxed(".meridian.log.v1.Command.body.fixes")
        .compile_fds(descriptors)?;
    Ok(())
}

/// The client and the server of `meridian.sink.v1`, for the crate of the sinks.
fn write_sink_service(out_dir: &Path) -> Result<(), Box<dyn Error>> {
    let descriptors = protox::compile(["meridian/sink/sink.proto"], ["schema"])?;
    tonic_prost_build::configure()
        .out_dir(out_dir)
        .build_transport(false)
        .extern_path(".meridian", "::meridian_proto")
        .compile_fds(descriptors)?;
    Ok(())
}
