"""Command lines, the saved hosts, and the release that is shipped."""

import io
import tarfile
from pathlib import Path

import pytest

from cli.swarmctl.cluster import inventory
from cli.swarmctl.cluster.hosts import parse_host
from cli.swarmctl.cluster.inventory import Inventory
from cli.swarmctl.cluster.release import own_release
from cli.swarmctl.main import main


@pytest.fixture(autouse=True)
def _without_ssh(monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path))


@pytest.mark.parametrize(
    ("text", "arguments", "address"),
    [
        ("a", "-- a", ""),
        ("ssh://root@a.example:2222", "-l root -p 2222 -- a.example", ""),
        ("me@corp@[2001:db8::1]:22", "-l me@corp -p 22 -- 2001:db8::1", ""),
        ("root@a,advertise-addr=192.0.2.1\r\n", "-l root -- a", "192.0.2.1"),
    ],
)
def test_hosts(text, arguments, address):
    host = parse_host(text)
    assert (host.ssh_arguments, host.advertise_addr) == (arguments.split(), address)


@pytest.mark.parametrize(
    ("words", "exit_code", "message"),
    [
        ("create --worker a", 2, "at least one --manager"),
        ("create --manager=-oOption=x", 2, "invalid host"),
        ("create --manager=root:secret@a", 2, "invalid host"),
        ("create --manager a:65536", 2, "invalid host"),
        ("create --manager a,b", 2, "repeat the flag"),
        ("create --manager a,advertise-addr=eth0", 2, "must be an IP address"),
        ("create --manager a --worker a", 2, "given twice"),
        ("create --manager a --name ../x", 2, "invalid name"),
        (
            "create " + " ".join(f"--manager h{number}" for number in range(101)),
            2,
            "maximum is 100",
        ),
        ("create --manager a", 1, "cannot run ssh"),
        ("add", 2, "at least one"),
        ("add --worker a", 1, "no cluster named default"),
        ("upgrade", 1, "--member"),
        ("upgrade --member a,advertise-addr=192.0.2.1", 2, "already has its advertise address"),
    ],
    ids=lambda value: str(value)[:40],
)
def test_bad_input_is_refused(run, words, exit_code, message):
    code, _, errors = run("cluster", *words.split())
    assert (code, message in errors) == (exit_code, True), errors
    assert not inventory.directory().exists()


def test_one_of_several_clusters_must_be_named(run):
    for name in ("prod", "staging"):
        inventory.save(Inventory(name, name, {f"root@{name}1": "n1"}))
    assert "(prod, staging): choose one with --name" in run("cluster", "upgrade")[2]
    assert "root@staging1" in run("cluster", "upgrade", "--name", "staging")[2]


def test_the_saved_cluster_is_not_changed_while_another_host_is_selected(capsys):
    inventory.save(Inventory("default", "id", {"root@staging": "n1"}))
    with pytest.raises(SystemExit):
        main(["-H", "ssh://root@prod", "cluster", "upgrade"])
    assert "confirm with --name default" in capsys.readouterr().err


def test_create_does_not_replace_a_saved_cluster(run):
    inventory.save(saved := Inventory("default", "id", {"root@old": "n1"}))
    assert "already exists (root@old)" in run("cluster", "create", "--manager", "new")[2]
    assert inventory.load("default") == saved


def test_a_file_that_was_edited(run):
    inventory.save(saved := Inventory("default", "id", {"root@a": "n1"}, ("root@a",)))
    path = inventory.path_of("default")
    path.write_bytes(b"\xef\xbb\xbf" + path.read_bytes().replace(b"\n", b"\r\n"))
    assert inventory.load("default") == saved
    path.write_text('{"ClusterID": "id", "Hosts": {"-oOption=x": ""}, "Managers": []}')
    assert f"{path} is invalid" in run("cluster", "upgrade")[2]
    for text in ("[]", '{"Hosts": {}}', '{"ClusterID": null, "Hosts": {}}'):
        path.write_text(text)
        assert 'is invalid (expected {"ClusterID"' in run("cluster", "upgrade")[2]


def test_the_archive_has_the_installer_and_no_tests_or_bytecode():
    with tarfile.open(fileobj=io.BytesIO(own_release().archive)) as archive:
        modes = {entry.name: entry.mode for entry in archive}
    assert modes["install.sh"] == 0o755
    assert {
        "pyproject.toml",
        "scripts/requirements.sh",
        "examples/host/swarmd.service",
        "cli/lab/serve",
    } <= set(modes)
    assert not [name for name in modes if name.startswith(("tests/", ".")) or name.endswith(".pyc")]


def test_the_archive_has_the_whole_manual_and_all_lock_files():
    root = Path(__file__).parents[4]
    paths = [*root.glob("*.md"), *root.glob("docs/**/*.*"), *root.glob("scripts/locks/*")]
    assert {str(path.relative_to(root)) for path in paths} <= set(own_release().files)
