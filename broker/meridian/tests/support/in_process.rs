//! A lone node in the process of the test.

use meridian::server::Server;
use meridian_config::Config;
use tokio::runtime::Handle;

pub async fn start_in_process(folder: &tempfile::TempDir, shard_threads: &Handle) -> Server {
    let environment = [
        (
            "MERIDIAN__NODE__DATA_DIR",
            folder.path().display().to_string(),
        ),
        ("MERIDIAN__DURABILITY__FSYNC", "false".to_owned()),
        ("MERIDIAN__LISTENERS__TCP__BIND", "127.0.0.1:0".to_owned()),
        ("MERIDIAN__LISTENERS__HTTP__BIND", "127.0.0.1:0".to_owned()),
    ];
    let environment = environment.map(|(name, value)| (name.to_owned(), value));
    let config = Config::load(None, environment).unwrap();
    Server::start(&config, shard_threads).await.unwrap()
}
