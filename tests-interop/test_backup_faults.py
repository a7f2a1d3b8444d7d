"""Backups and the archive of the history, while a part of them or of the cluster is lost."""

import http.server
import json
import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from conftest import configure
from fleet_api import call, done, drive, get, running, until
from light_fleet import light_cluster

DAY_S = 86_400
TODAY = int(time.time()) // DAY_S
POSITIONS = 40


def run(*arguments):
    return subprocess.run([os.environ["MERIDIAN_BIN"], *map(str, arguments)], capture_output=True,
                          text=True, timeout=120, check=False)


def meridian(*arguments):
    ran = run(*arguments)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout


def api(node):
    return "--api", f"http://127.0.0.1:{node.http}"


def back_up(node, *place):
    time.sleep(1 - time.time() % 1)  # A backup is named by its second.
    return json.loads(meridian("backup", "create", *place, "--json", *api(node)))


def drive_days(node, device, days_ago, region="hel"):
    """Publishes positions of past days and one of now."""
    fixes = [{"ts": (TODAY - ago) * DAY_S + 60 * at, "lat": 60 + at / 200, "lon": 25}
             for ago in days_ago for at in range(POSITIONS)]
    done(node, "POST", "publish",
         {"topic": f"gps/{region}/{device}/position", "qos": 1, "payload": json.dumps(fixes)})
    drive(node, device, 61, region=region)


def wait_for_figures(node, device):
    until(lambda: get(node, f"figures?device={device}&since={int(time.time()) - 7200}")["data"])


def past_positions(node, device):
    return len(get(node, f"devices/{device}/track?limit=1000&until={(TODAY - 1) * DAY_S}")["data"])


def problems(node):
    return json.dumps(get(node, "problems"))


def restore(folder, *backup):
    """Returns the restored node, which runs, and the words of the command."""
    folder.mkdir()
    node = configure(folder)
    printed = meridian("backup", "restore", *backup, "-c", folder / "meridian.toml")
    node.start()
    return node, printed


def test_the_archive_goes_on_past_a_damaged_object_which_is_found_and_given_up(tmp_path):
    (backups := tmp_path / "backups").mkdir()

    def objects(shard):
        return sorted(backups.glob(f"history/{shard}/*/*/" + "?" * 64))

    with running(tmp_path, 1, f'[backup]\npath = "{backups}"\n') as [node]:
        drive_days(node, "bus", [6])
        wait_for_figures(node, "bus")
        node.stop()
        with open(node.folder / "meridian.toml", "a") as file:
            file.write('[history]\narchive_after = "1s"\n')
        node.start()
        damaged = until(lambda: objects("hel"))[0]
        until(lambda: node.metric('meridian_history_archived_bytes{shard="hel"}'))
        node.stop()
        damaged.write_bytes(damaged.read_bytes()[:-9])
        verified = run("backup", "verify", backups)
        assert verified.returncode == 1 and damaged.name in verified.stderr, verified.stdout
        date = time.strftime("%F", time.gmtime((TODAY - 6) * DAY_S))
        assert f"backup give-up hel {date}" in verified.stderr
        assert "all changes that were acknowledged before" in verified.stdout

        node.start()
        until(lambda: f"backup give-up hel {date}" in problems(node))
        drive_days(node, "tram", [4, 3], region="osl")
        until(lambda: len({path.parts[-3] for path in objects("default*")}) >= 2)

        assert "1 object" in meridian("backup", "give-up", "hel", date, "--yes", *api(node))
        assert past_positions(node, "bus") == 0
        assert get(node, f"figures?device=bus&until={(TODAY - 5) * DAY_S}")["data"]
        whole = time.strftime("%F", time.gmtime((TODAY - 4) * DAY_S))
        shard = objects("default*")[0].parts[-4]
        assert "Nothing" in meridian("backup", "give-up", shard, whole, "--yes", *api(node))
        assert past_positions(node, "tram") == 2 * POSITIONS
        assert run("backup", "give-up", "nowhere", date, "--yes", *api(node)).returncode == 1

        back_up(node, backups)
        assert "The archive of the history" in meridian("backup", "verify", backups)
        for path in objects("default*"):
            path.unlink()
        assert "is missing" in run("backup", "verify", backups).stderr


def test_a_light_node_backs_up_changed_days_only_and_then_the_shards_that_are_left(tmp_path):
    backups, regions = tmp_path / "backups", ["hel", "osl", "tku"]
    with light_cluster(tmp_path, ["share", "share", "share", "sessions"], regions, 2) as nodes:
        light = nodes[-1]

        def placed():
            shards = {of["shard"]: of for of in get(light, "shards")["data"]
                      if of["shard"] in regions}
            voters = {name: frozenset(of["voters"]) for name, of in shards.items()}
            is_moved = all(len(of["voters"]) == 2 and not of["learners"] for of in shards.values())
            return is_moved and len(set(voters.values())) > 1 and voters

        until(placed)
        drive_days(light, "bus", [5, 4, 3])
        drive_days(light, "forgotten", [4])
        for device in "bus", "forgotten":
            wait_for_figures(light, device)
        first, second = back_up(light, backups), back_up(light, backups)
        done(light, "DELETE", "devices/forgotten")
        third = back_up(light, backups)

        voters = until(placed)
        left = next(name for name in regions if voters[name] != voters["hel"])
        drive(light, "tram", 62, region=left)
        until(lambda: all(call(node, "GET", "positions/tram")[0] == 200 for node in nodes))
        for number in voters["hel"]:
            nodes[int(number) - 1].kill()
        with ThreadPoolExecutor() as pool:
            creating = pool.submit(run, "backup", "create", tmp_path / "alone", *api(light))
            partial, alone = back_up(light, backups), creating.result()
        assert "hel" in partial["gaps"]["missing"] and left in partial["gaps"]["leaderless"]
        assert alone.returncode == 0 and "lacks the shard hel" in alone.stderr

    assert first["read_bytes"] == first["bytes"]
    assert second["read_bytes"] < second["bytes"] and third["read_bytes"] < third["bytes"]
    for folder, positions, words in [(backups, 3 * POSITIONS, f"hel from {third['name']}"),
                                     (tmp_path / "alone", 0, "hel, so it begins empty")]:
        node, printed = restore(tmp_path / f"from-{folder.name}", folder)
        try:
            assert words in printed
            assert get(node, "positions/tram")["lat"] == 62
            assert [past_positions(node, name) for name in ("bus", "forgotten")] == [positions, 0]
            drive(node, "new", 63)
        finally:
            node.kill()


class BucketWithoutListing(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = b"<Error><Code>AccessDenied</Code></Error>"
        self.send_response(403)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def test_a_refusal_of_the_bucket_names_the_right_that_the_key_lacks(tmp_path):
    (tmp_path / "secret-1").write_text("secret-1")
    with http.server.HTTPServer(("127.0.0.1", 0), BucketWithoutListing) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        refused = run("backup", "list", "s3://fleet/backups", "--access-key-id", "id",
                      "--secret-access-key-file", tmp_path / "secret-1",
                      "--endpoint", f"http://127.0.0.1:{server.server_port}")
        server.shutdown()
    assert "AccessDenied" in refused.stderr and "s3:ListBucket" in refused.stderr
