//! Compiles the schemas. `protox` is a protobuf compiler in Rust, so `protoc` is not needed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut files = Vec::new();
    for folder in std::fs::read_dir("schema/meridian")? {
        for file in std::fs::read_dir(folder?.path())? {
            files.push(file?.path());
        }
    }
    files.sort();
    println!("cargo:rerun-if-changed=schema");
    let descriptors = protox::compile(files, ["schema"])?;
    prost_build::Config::new()
        .bytes([".meridian"])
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
        .boxed(".meridian.log.v1.Event.body.correction")
        .boxed(".meridian.log.v1.Command.body.repair")
        .boxed(".meridian.log.v1.MetaEntry.change_accounts")
        .boxed(".meridian.log.v1.MetaEntry.erase_former_fences")
        .boxed(".meridian.log.v1.ChangeHistory.archived")
        .compile_fds(descriptors)?;
    Ok(())
}
