from pathlib import Path

import pytest

from cli.swarmd.options import Options, parse_arguments
from common.errors import InvalidInputError
from common.network.addresses import AddressPool
from worker.images.gc_policy import GcPolicy
from worker.images.registry.settings import RegistrySettings


def options(tmp_path: Path, yaml: str = "", *flags: str) -> Options:
    path = tmp_path / "swarmd.yaml"
    path.write_text(yaml)
    return parse_arguments(["--config-file", str(path), *flags])[0]


def test_defaults_are_dockerds(tmp_path: Path) -> None:
    got = options(tmp_path)
    assert got == Options()
    assert got.listeners == ("unix:///run/swarmd/swarmd.sock",)


def test_a_flag_wins_over_the_file(tmp_path: Path) -> None:
    got = options(tmp_path, "data-root: /a\nlog-level: debug", "--data-root", "/b")
    assert (got.data_root, got.log_level) == (Path("/b"), "debug")


@pytest.mark.parametrize(
    ("written", "level"), [("DEBUG", "debug"), ("Warning", "warn"), ("error", "error")]
)
def test_levels_are_written_as_for_dockerd(tmp_path: Path, written: str, level: str) -> None:
    assert options(tmp_path, f"log-level: {written}").log_level == level
    assert options(tmp_path, "", "--log-level", written).log_level == level


def test_a_key_without_a_value_is_not_given(tmp_path: Path) -> None:
    assert options(tmp_path, "log-level:\nlabel:\n  # - a=b\ndata-root:\nproxies:\n") == Options()


def test_numbers_may_be_texts(tmp_path: Path) -> None:
    got = options(tmp_path, "max-concurrent-downloads: '7'", "--max-download-attempts", "2")
    assert (got.max_concurrent_downloads, got.max_download_attempts) == (7, 2)


def test_the_socket_lies_below_exec_root(tmp_path: Path) -> None:
    assert options(tmp_path, "exec-root: /x").listeners == ("unix:///x/swarmd.sock",)


def test_lists_and_single_values_both_do(tmp_path: Path) -> None:
    got = options(
        tmp_path,
        "host: unix:///a\nlabel: [a=b, c=d]\ndefault-address-pool: 'base=10.1.0.0/16,size=24'",
    )
    assert got.host == ("unix:///a",)
    assert got.labels == {"a": "b", "c": "d"}
    assert got.default_address_pool == (AddressPool(base="10.1.0.0/16", size=24),)


CDI_DIRECTORIES = {
    "the usual ones": ("{}", (), ("/etc/cdi", "/var/run/cdi")),
    "others": ("cdi-spec-dirs: [/a, /b]", (), ("/a", "/b")),
    "one by a flag": ("cdi-spec-dirs: [/a, /b]", ("--cdi-spec-dir", "/c"), ("/c",)),
    "none, which turns CDI off": ("cdi-spec-dirs: []", (), ()),
}


@pytest.mark.parametrize(
    ("text", "flags", "expected"), CDI_DIRECTORIES.values(), ids=CDI_DIRECTORIES
)
def test_cdi_specifications_are_in(
    tmp_path: Path, text: str, flags: tuple[str, ...], expected: tuple[str, ...]
) -> None:
    assert options(tmp_path, text, *flags).cdi_spec_dir == expected


def test_registries_are_told_as_dockerd_is(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("HTTP_PROXY", "http://environment:3128")
    monkeypatch.setenv("no_proxy", "a.test")
    got = options(
        tmp_path,
        "registry-mirrors: [https://m.test]\ninsecure-registries: ['r.test:5000', 10.1.0.0/16]\n"
        "max-concurrent-downloads: 7\nregistry-config-path: /etc/a:/etc/b\n"
        "proxies: {https-proxy: 'http://file:3128', no-proxy: b.test}",
        *("--max-download-attempts", "2", "--no-proxy", "c.test"),
    )
    assert got.registries == RegistrySettings(
        mirrors=("https://m.test",),
        insecure_registries=("r.test:5000", "10.1.0.0/16"),
        config_path=(Path("/etc/a"), Path("/etc/b")),
        http_proxy="http://environment:3128",
        https_proxy="http://file:3128",
        no_proxy="c.test",
        max_concurrent_downloads=7,
        max_download_attempts=2,
    )


def test_a_proxy_may_be_turned_off(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("https_proxy", "http://environment:3128")
    assert options(tmp_path).registries.https_proxy == "http://environment:3128"
    assert options(tmp_path, "", "--https-proxy", "").registries.https_proxy == ""


@pytest.mark.parametrize("flags", [("--iptables=false",), ("--iptables", "0")])
def test_other_firewalls_are_left_alone_as_by_dockerd(
    tmp_path: Path, flags: tuple[str, ...]
) -> None:
    assert not options(tmp_path, "", *flags).iptables
    assert not options(tmp_path, "iptables: false").iptables
    assert options(tmp_path, "iptables: false", "--iptables").iptables


def test_change_tracking_can_be_turned_off(tmp_path: Path) -> None:
    assert options(tmp_path, "").change_tracking
    assert not options(tmp_path, "", "--change-tracking=false").change_tracking
    assert not options(tmp_path, "change-tracking: false").change_tracking


REFUSED = {
    "a mirror without scheme": ("registry-mirrors: m.test", "as https://mirror.example"),
    "a mirror with a password": ("registry-mirrors: 'https://a:b@m.test'", "'https://m.test'"),
    "an insecure registry with a scheme": ("insecure-registries: http://r.test", "without http://"),
    "no downloads": ("max-concurrent-downloads: 0", "from 1 to 100"),
    "uploads that are no number": ("max-concurrent-uploads: many", "from 1 to 100"),
    "uploads after a blank": ("max-concurrent-uploads: ' 7'", "from 1 to 100"),
    "a port in digits of another script": ("host: tcp://10.0.0.1:\uff12\uff13", "unix:///path"),
    "proxies that are no map": ("proxies: http://p.test", "a map with the keys http-proxy"),
    "a proxy of another kind": ("proxies: {http-proxy: 'socks5://p.test'}", "as http://proxy"),
    "a relative path for registries": ("registry-config-path: certs.d", "absolute path"),
    "an unknown key names the nearest": ("data-rot: /x", "did you mean 'data-root'?"),
    "an unknown key without a value": ("data-rot:", "did you mean 'data-root'?"),
    "not a map": ("- a", "must be a map"),
    "not YAML": ("a: [", "is not valid YAML"),
    "a relative directory": ("data-root: x", "absolute"),
    "an unknown level": ("log-level: loud", "one of debug"),
    "tcp without TLS": ("host: tcp://0.0.0.0:2376", "--tlsverify"),
    "no switch": ("ip-forward-no-drop: maybe", "true or false"),
    "TLS without files": ("tlsverify: true", "--tlscacert"),
    "a listener of no kind": ("host: http://x", "unix:///path"),
    "a pool without size": ("default-address-pool: base=10.0.0.0/8", "base=172.30"),
    "a pool larger than its base": (
        "default-address-pool: 'base=10.0.0.0/16,size=8'",
        "within base",
    ),
    "a size without a unit that is known": ("build-cache-size: 5 apples", "build-cache-size"),
    "the root cgroup": ("cgroup-parent: /", "absolute path"),
    "a bridge name the kernel cannot have": ("bridge: a-very-long-bridge-name", "15 characters"),
    "a label without key": ("label: =x", "key=value"),
}


@pytest.mark.parametrize(("yaml", "message"), REFUSED.values(), ids=REFUSED)
def test_refuses(tmp_path: Path, yaml: str, message: str) -> None:
    with pytest.raises(InvalidInputError) as error:
        options(tmp_path, yaml)
    assert message in str(error.value)


def test_a_named_file_must_exist() -> None:
    with pytest.raises(InvalidInputError, match="does not exist"):
        parse_arguments(["--config-file", "/nonexistent/swarmd.yaml"])


def test_image_gc_and_snapshots_are_set_in_the_file_or_by_flags(tmp_path: Path) -> None:
    got = options(
        tmp_path, "image-gc-max-age: 1h30m\nsnapshot-interval: 0", "--image-gc-low-threshold", "50"
    )
    assert got.image_gc == GcPolicy(high_percent=85, low_percent=50, age_seconds_max=5400)
    assert got.snapshot_interval == "0"


@pytest.mark.parametrize(
    "text",
    [
        "image-gc-max-age: 7",
        "image-gc-max-age: 1ms",
        "image-gc-high-threshold: 80",
        "image-gc-high-threshold: 101",
        "snapshot-interval: -1h",
        "snapshot-retention: 0",
    ],
)
def test_an_invalid_retention_setting_is_named(tmp_path: Path, text: str) -> None:
    with pytest.raises(InvalidInputError, match=text.partition(":")[0]):
        options(tmp_path, text)
