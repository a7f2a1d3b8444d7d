//! Corrections and figures in Parquet.

use meridian_sinks::Sink as _;
use meridian_sinks::file::FileSink;
use serde_json::{Value, json};

use super::{cursors, options, rotate, rows};
use crate::support::corrections::{json_of, one_of_each};

#[tokio::test]
async fn corrections_and_figures_have_tables_of_their_own() {
    let folder = tempfile::tempdir().unwrap();
    let mut sink = FileSink::new(options(folder.path()));
    sink.open(&[]).await.unwrap();
    let batch = one_of_each();
    sink.write_records(&batch, &cursors(6)).await.unwrap();
    drop(sink);
    rotate(folder.path(), 6).await;
    let parsed = |text: &str| serde_json::from_str::<Value>(text).unwrap();
    let (sent, found) = (
        parsed(&json_of(&batch[0])),
        rows(folder.path(), "corrections"),
    );
    assert_eq!((found.len(), &found[0]["corrects"]), (1, &json!("s-2")));
    for side in ["alert", "before"] {
        assert_eq!(parsed(found[0][side].as_str().unwrap()), sent[side]);
    }
    let figures = rows(folder.path(), "figures");
    assert_eq!(figures[0]["device"], "truck-2");
    assert_eq!(
        figures[1],
        json!({
            "starts": 1_764_000_000_000_i64, "ends": 1_764_003_600_000_i64, "region": "us-east",
            "shard": "s", "fence_id": "depot-3", "entries": 5, "revision": 0,
        })
    );
}
