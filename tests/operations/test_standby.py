"""A standby of a single node: it follows the archive, changes nothing by itself, and takes over."""

import contextlib
import random
import shlex
import shutil
import time

import pika
import pytest

from tests.harness import Background, Refused, Server, ServerDied, run_larder, wait_until
from tests.harness.dataset import assert_same_keys, fill, read_all
from tests.harness.health import findings, readiness, wait_for_finding
from tests.harness.random_writes import RandomWrites
from tests.harness.s3_server import S3Server, s3_client
from tests.operations.backups import DAMAGES, take_backup, write_keys
from tests.operations.recovery import Target, metric, restored, start_bucket, wait_until_archived
from tests.operations.sites import (
    OFTEN,
    Orders,
    archiving,
    catch_up,
    is_read_only,
    new_standby,
    now_ms,
    promote,
    site_tool,
    wait_until_applied,
)
from tests.permissions.driver import PASSWORD, World
from tests.permissions.table_resp import LIBRARY, Resp

long = pytest.mark.long


@pytest.fixture
def primary(start_server, tmp_path):
    return start_server(*archiving(tmp_path), "--partitions 4", http=True, admin=True)


@pytest.fixture
def standby(primary, tmp_path):
    with new_standby(tmp_path) as server:
        server.start()
        yield server


def assert_same(standby, primary):
    catch_up(standby, primary)
    with standby.connect() as ours, primary.connect() as theirs:
        assert_same_keys(read_all(ours), read_all(theirs))


def test_a_standby_serves_reads_and_takes_over(primary, standby, tmp_path):
    with Orders(primary) as orders:
        orders.await_progress()
    catch_up(standby, primary)
    count = orders.check(standby)
    assert is_read_only(standby.call("SET", "key", "value"))
    assert standby.http().request("PUT", "/v1/blobs/orders/new", b"x").status == 503
    assert standby.info("replication")["role"] == "slave" and metric(standby, "standby_lag_seconds") >= 0
    assert primary.call("SET", "lost", "soon") == b"OK"
    lost_version = primary.call("OBJECT", "VERSION", "lost")

    time_ms = promote(standby)
    assert standby.info("replication")["site_role"] == "primary"
    with standby.connect() as client:
        assert orders.commit(client, count + 1)[-1] == count + 1
    assert standby.call("SET", "lost", "other") == b"OK" and lost_version < standby.call("OBJECT", "VERSION", "lost")
    wait_for_finding(primary, "fenced")
    assert is_read_only(primary.call("SET", "key", "value")) and primary.call("GET", "lost") == b"soon"

    standby.restart(kill=True)
    assert orders.check(standby) == count + 1 and promote(standby) == time_ms
    shutil.rmtree(tmp_path / "log")
    primary.restart(kill=True)
    assert is_read_only(primary.call("SET", "key", "value"))


@long
def test_a_standby_has_every_type_through_kills_of_both(primary, standby):
    with primary.connect() as client:
        fill(client)
    assert primary.call("DEBUG", "SET-ACTIVE-EXPIRE", 1) == b"OK"
    for seed in range(2):
        with RandomWrites(primary, seed):
            for _ in range(5):
                time.sleep(random.uniform(0, 1))
                standby.restart(kill=True)
        primary.restart(kill=True)
    assert_same(standby, primary)
    assert standby.call("FCALL", "one", 0) == 1
    assert standby.call("SAVE") == b"OK" and standby.stop() == 0
    assert run_larder("check", "--data-dir", standby.dir).returncode == 0


@long
def test_a_standby_keeps_ten_times_its_memory_limit(primary, tmp_path):
    with new_standby(tmp_path, "--maxmemory 8mb") as standby:
        standby.start()
        for prefix in range(8):
            write_keys(primary, str(prefix), 1000)
        catch_up(standby, primary)
        wait_until(lambda: int(standby.info("memory")["used_memory"]) < 9 << 20, "the values have spilled")
        assert_same(standby, primary)


def test_no_command_changes_a_standby(start_server, tmp_path):
    users = f"admin on >{PASSWORD} ~* &* +@all"
    primary = start_server(*archiving(tmp_path), "--users", shlex.quote(users))
    world = World(primary)
    Resp().reset(world)
    world.values["sha"] = world.call("SCRIPT", "LOAD", "return 1").decode()
    assert world.call("PFADD", "hll", "uncounted") == 1
    with new_standby(tmp_path) as standby:
        standby.start()
        catch_up(standby, primary)
        refused = set()
        for row in Resp.rows:
            name, *arguments = shlex.split(world.fill(row.request))
            if name in ("PROMOTE", "SHUTDOWN", "SYNC", "PSYNC"):
                continue
            command = [*name.split("|"), *arguments]
            with standby.connect() as client:
                refused |= {name.lower()} if is_read_only(client.call(*command)) else set()
            with standby.connect() as client, contextlib.suppress(EOFError, OSError):
                client.pipeline([("MULTI",), command, ("EXEC",)])
        commands = [row for command in standby.call("COMMAND") for row in command[-1] or [command]]
        assert {name.decode() for name, _, flags, *_ in commands if b"write" in flags} <= refused
        # A write of its own would have taken a version, and the standby would then stop.
        world.reset()
        catch_up(standby, primary)
        copy = World(standby)
        copy.values = world.values
        assert copy.state() == world.state()


@long
def test_a_standby_expires_nothing_and_runs_no_job_until_it_is_promoted(primary, tmp_path):
    assert primary.call("SET", "brief", "value", "PX", 3000) == b"OK"
    assert primary.call("ADDJOB", "mail", "body", 0) and primary.call("GETJOB", "LEASE", 3, "FROM", "mail")
    expiry_ms = now_ms(primary) + 3000
    assert primary.stop() == 0
    with new_standby(tmp_path, amqp=True) as standby:
        standby.start()
        wait_until(lambda: expiry_ms + 500 < now_ms(standby), "the key and the lease have expired")
        assert standby.call("GET", "brief") is None and standby.info("stats")["expired_keys"] == "0"
        with pytest.raises(pika.exceptions.AMQPError, match="not the primary"):
            pika.BlockingConnection(pika.ConnectionParameters(port=standby.amqp_port))
        promote(standby)
        wait_until(lambda: standby.info("stats")["expired_keys"] == "1", "the key is removed")
        assert standby.call("GETJOB", "TIMEOUT", 30_000, "FROM", "mail")
        pika.BlockingConnection(pika.ConnectionParameters(port=standby.amqp_port)).close()


@long
def test_users_functions_and_access_keys_come_from_the_primary(start_server, tmp_path):
    primary = start_server(*archiving(tmp_path), kind=S3Server)
    with new_standby(tmp_path, s3=True) as standby:
        standby.start()
        assert primary.call("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all") == b"OK"
        assert primary.call("FUNCTION", "LOAD", LIBRARY) == b"lib"
        primary.client().create_bucket(Bucket="box")
        primary.client().put_object(Bucket="box", Key="file", Body=b"x" * 100_000)
        catch_up(standby, primary)
        assert standby.call("FUNCTION", "LIST") == primary.call("FUNCTION", "LIST")
        s3 = s3_client(standby.s3_port)
        assert s3.get_object(Bucket="box", Key="file")["Body"].read() == b"x" * 100_000
        with pytest.raises(s3.exceptions.ClientError) as refused:
            s3.put_object(Bucket="box", Key="other", Body=b"x" * 100_000)
        assert refused.value.response["ResponseMetadata"]["HTTPStatusCode"] == 503
        assert is_read_only(standby.call("ACL", "SETUSER", "other"))
        with standby.connect("app", "secret") as client:
            assert primary.call("ACL", "DELUSER", "app") == 1
            primary.client().delete_object(Bucket="box", Key="file")
            catch_up(standby, primary)
            with pytest.raises((EOFError, OSError)):
                client.call("PING")
        wait_until(lambda: not standby.blob_files(), "the file is removed")


@long
@pytest.mark.parametrize("damage", DAMAGES)
def test_a_damaged_chunk_stops_the_standby_until_a_backup_covers_it(primary, standby, tmp_path, damage):
    catch_up(standby, primary)
    assert standby.stop() == 0
    assert primary.call("SET", "first", "value") == b"OK"
    wait_until_archived(primary)
    (chunk,) = (path for path in tmp_path.glob("log/*/*.log") if b"first" in path.read_bytes())
    assert primary.call("SET", "second", "value") == b"OK"
    wait_until_archived(primary)
    damage(chunk)
    standby.start()
    assert chunk.name in wait_for_finding(standby, "standby-stopped")["detail"]
    assert standby.call("DBSIZE") == 0
    assert "--force" in site_tool(standby, "promote").stderr and "fenced" not in findings(primary)
    take_backup(primary, tmp_path)
    assert primary.call("SET", "third", "value") == b"OK"
    catch_up(standby, primary)
    assert standby.call("DBSIZE") == 3 and "standby-stopped" not in findings(standby)


@long
def test_a_standby_does_not_follow_a_primary_that_has_lost_its_disk(primary, standby):
    assert primary.call("SET", "key", "value") == b"OK"
    catch_up(standby, primary)
    primary.kill()
    shutil.rmtree(primary.dir)
    primary.start()
    assert "may be empty" in wait_for_finding(standby, "standby-stopped")["detail"]
    assert "not fenced" in site_tool(standby, "promote").stderr
    promote(standby, "--force")
    assert standby.call("GET", "key") == b"value"


@long
def test_without_its_archive_a_standby_is_promoted_only_by_force(start_server, tmp_path):
    target = Target(tmp_path)
    primary = start_server(*archiving(target.dir), http=True)
    with new_standby(target.link) as standby, Orders(primary) as orders:
        standby.start()
        orders.await_progress()
        catch_up(standby, primary)
        target.fail()
        refused = site_tool(standby, "promote")
        assert refused.returncode == 1 and "--force" in refused.stderr
        assert is_read_only(standby.call("SET", "key", "value"))
        assert "the primary is not fenced" in site_tool(standby, "promote", "--force").stderr
        assert orders.check(standby, promote(standby))


@long
def test_only_one_of_two_standbys_is_promoted(primary, standby, tmp_path):
    with new_standby(tmp_path) as other:
        other.start()
        promote(standby)
        assert "another standby" in site_tool(other, "promote").stderr
        assert "fenced" in wait_for_finding(other, "standby-stopped")["detail"]


@long
def test_a_promotion_is_repeated_after_a_kill_at_any_moment(start_server, tmp_path):
    for number in range(8):
        place = tmp_path / str(number)
        primary = start_server(*archiving(place), "--partitions 4", http=True)
        with new_standby(place) as standby:
            with Orders(primary) as orders:
                standby.start()
                orders.await_progress()
            assert primary.stop() == 0
            with standby.connect() as client:
                client.send(b"PROMOTE\r\n")
                time.sleep(random.uniform(0, 0.004 * number))
                standby.restart(kill=True)
            promote(standby)
            assert orders.check(standby) == len(orders.times_ms)
            assert standby.call("SET", "key", "value") == b"OK"
            standby.restart(kill=True)
            assert standby.call("GET", "key") == b"value"


@long
def test_a_planned_switch_can_be_undone_until_the_promotion(primary, standby):
    assert site_tool(primary, "demote").returncode == 0
    primary.restart(kill=True)
    assert is_read_only(primary.call("SET", "key", "value"))
    wait_for_finding(primary, "demoted")
    assert site_tool(primary, "demote", "--undo").returncode == 0
    with Orders(primary) as orders:
        orders.await_progress()
        assert site_tool(primary, "demote").returncode == 0
        promote(standby)
    assert orders.check(standby) == len(orders.times_ms)
    assert standby.call("SET", "key", "value") == b"OK"
    assert "was promoted" in site_tool(primary, "demote", "--undo").stderr


@long
def test_the_history_ends_where_the_standby_has_taken_over(start_server, tmp_path):
    place, unaware = tmp_path / "place", tmp_path / "unaware"
    primary = start_server(*archiving(place), http=True)
    assert primary.call("SET", "key", "before") == b"OK"
    with new_standby(unaware) as standby:
        wait_until_archived(primary)
        assert primary.stop() == 0
        shutil.copytree(place, unaware)
        stopped_ms = time.time() * 1000
        standby.start()
        assert promote(standby) <= stopped_ms
    primary.start()
    assert primary.call("SET", "key", "after") == b"OK"
    assert primary.stop() == 0
    shutil.copytree(unaware / "log/fences", place / "log/fences")
    with restored(place, "--until", "latest") as server:
        assert server.call("GET", "key") == b"before"
    assert run_larder("check", "--data-dir", place).returncode == 0
    # It has not seen the fence yet, and finds it before it accepts a client.
    primary.start()
    assert is_read_only(primary.call("SET", "key", "later"))
    with Server("--restore-from", place) as server, pytest.raises(ServerDied, match="has taken over"):
        server.start()


@long
def test_both_sites_may_use_one_bucket_of_another_server(start_server):
    url, env = start_bucket(start_server)
    first = start_server(OFTEN, "--archive", url, http=True, env=env)
    with new_standby(url, "--archive", url, env=env) as second, new_standby(url, env=env) as returned:
        with Orders(first) as orders:
            second.start()
            orders.await_progress()
            assert site_tool(first, "demote").returncode == 0
        promote(second)
        returned.start()
        assert second.call("SET", "key", "second site") == b"OK"
        catch_up(returned, second)
        assert orders.check(returned) == len(orders.times_ms) and returned.call("GET", "key") == b"second site"


def test_a_standby_waits_for_a_log_archive(start_server, tmp_path):
    primary = start_server(OFTEN, "--archive", tmp_path)
    assert primary.call("SET", "key", "value") == b"OK"
    assert "archive-format" in site_tool(primary, "demote").stderr
    with new_standby(tmp_path) as standby:
        started = Background(standby.start)
        wait_until(lambda: "archive-format log" in standby.log(), "the standby says what it lacks")
        assert "loading a backup, or waiting for one" in readiness(standby)
        primary.flags += ["--archive-format", "log"]
        primary.restart()
        started.result()
        wait_until_applied(standby, now_ms(primary))
        assert standby.call("GET", "key") == b"value"


def test_a_directory_does_not_change_its_role_by_a_flag(primary, standby, tmp_path):
    assert isinstance(primary.call("PROMOTE"), Refused) and isinstance(standby.call("DEMOTE"), Refused)
    assert "standby" in str(standby.call("BACKUP", tmp_path))
    assert standby.stop() == 0 and primary.stop() == 0
    standby.flags, primary.flags = [], ["--standby-of", str(tmp_path)]
    with pytest.raises(ServerDied, match=r"(?s)status 2.*set `standby-of`"):
        standby.start()
    with pytest.raises(ServerDied, match=r"(?s)status 2.*has data of its own"):
        primary.start()


def test_a_demotion_disconnects_the_workers(start_server, tmp_path):
    primary = start_server(*archiving(tmp_path), amqp=True)
    consumer = pika.BlockingConnection(pika.ConnectionParameters(port=primary.amqp_port))
    with primary.connect() as worker, primary.connect() as reader:
        worker.send(b"BLPOP jobs 0\r\n")
        wait_until(lambda: b"cmd=blpop" in primary.call("CLIENT", "LIST"))
        assert site_tool(primary, "demote").returncode == 0
        with pytest.raises((EOFError, ConnectionError)):
            worker.read()
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            consumer.sleep(30)
        assert reader.call("ROLE")[0] == b"slave"


def test_a_standby_refuses_to_wait_for_what_it_would_not_announce(standby):
    assert is_read_only(standby.call("XREAD", "BLOCK", 1, "STREAMS", "events", "$"))
    assert is_read_only(standby.call("CLIENT", "TRACKING", "ON"))


def test_a_history_that_begins_within_the_last_second_is_noticed(primary, standby):
    catch_up(standby, primary)
    time.sleep(1 - time.time() % 1)
    assert primary.stop() == 0
    shutil.rmtree(primary.dir)
    primary.start()
    wait_until_archived(primary)
    assert "not fenced" in site_tool(standby, "promote").stderr
