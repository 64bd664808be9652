import os
from collections.abc import Mapping
from pathlib import Path

import pytest

from dynakv.core.topology.layout import ConsistencyLevel, Member, Mode, NodeId
from dynakv.errors import UsageError
from dynakv.security.ca import node_files
from dynakv.server.config.load import (
    FLAGS,
    LoadedConfig,
    check_stored_mode,
    load,
    resume_at_stored_address,
)

THREE = '[cluster]\nmembers = ["n1=localhost:1", "n2=localhost:2,west", "n3=localhost:3"]\n'


@pytest.fixture
def config_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name in list(os.environ):
        if name.upper().startswith("DYNAKV__"):
            monkeypatch.delenv(name)
    return tmp_path / "dynakv.toml"


def load_text(file: Path, text: str, flags: Mapping[str, object] | None = None) -> LoadedConfig:
    file.write_text(text)
    return load(file, flags)


def load_errors(file: Path, text: str, flags: Mapping[str, object] | None = None) -> list[str]:
    with pytest.raises(UsageError) as refusal:
        load_text(file, text, flags)
    return str(refusal.value).replace(str(file), "FILE").splitlines()


def test_the_default_configuration_is_a_single_node_cluster(config_file: Path) -> None:
    config = load().config
    assert config.node_id == "n1"
    assert config.members() == [Member(NodeId("n1"), "127.0.0.1:50151")]
    assert config.listen.client == "127.0.0.1:50051"
    assert config.peer_address == "127.0.0.1:50151"
    assert config.layout().keyspaces[0].settings.name == "default"


def test_precedence_is_flag_then_environment_then_file_then_default(
    config_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DYNAKV__NODE__ID", "env")
    monkeypatch.setenv("DYNAKV__NODE__ZONE", "env")
    text = '[node]\nid = "file"\nzone = "file"\nregion = "file"\n'
    found = load_text(config_file, text, {"node.id": "flag", "node.zone": None})
    node = found.config.node
    assert (node.id, node.zone, node.region, node.weight) == ("flag", "env", "file", 1)
    assert found.origins == {
        "node.id": "--node-id",
        "node.zone": "DYNAKV__NODE__ZONE",
        "node.region": str(config_file),
    }


def test_the_cluster_name_changes_the_cluster_id_and_keyspace_ids(
    config_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    flags = {"node.id": "n1", "cluster.members": "n1=localhost:1,n2=localhost:2"}
    old = load_text(config_file, "", flags).config.layout()
    assert load_text(config_file, "", flags).config.layout() == old
    monkeypatch.setenv("DYNAKV__CLUSTER__NAME", "second")
    new = load_text(config_file, "", flags).config.layout()
    assert (old.name, new.name) == ("", "second")
    assert old.cluster_id != new.cluster_id
    for one, other in zip(old.all_keyspaces, new.all_keyspaces, strict=True):
        assert one.keyspace_id != other.keyspace_id


def test_each_node_has_its_own_folder_in_a_shared_snapshots_directory(
    config_file: Path,
) -> None:
    text = '[storage]\nsnapshots_dir = "/backup"\n'
    found = [load_text(config_file, text, {"node.id": n}).config.snapshots for n in ("n1", "n2")]
    assert found == [Path("/backup/n1/snapshots"), Path("/backup/n2/snapshots")]
    assert load_text(config_file, "").config.snapshots is None


def test_a_data_directory_is_never_the_folder_of_snapshots(config_file: Path) -> None:
    text = '[node]\nid = "n1"\ndata_dir = "/data/n1"\n[storage]\nsnapshots_dir = "{}"\n'
    for shared in ("/data", "/data/n1"):
        config = load_text(config_file, text.format(shared)).config
        assert config.snapshots != config.node.data_dir


def test_cluster_name_cannot_be_combined_with_join(config_file: Path) -> None:
    flags = {"node.id": "n4", "cluster.join": "localhost:1", "cluster.name": "second"}
    (error,) = load_errors(config_file, "", flags)
    assert error.startswith(
        'cluster.name = "second" (--cluster-name): cannot be used with cluster.join'
    )


def test_joining_through_the_own_address_is_rejected_with_advice(config_file: Path) -> None:
    # This is the default address of both nodes.
    flags = {"node.id": "n4", "cluster.join": "127.0.0.1:50151"}
    (error,) = load_errors(config_file, "", flags)
    assert error == (
        'cluster.join[0] = "127.0.0.1:50151" (--join): is this node\'s own peer address; use the'
        " address of an existing member or, if a member does listen there, give this node another"
        " address with listen.peer (--listen-peer)"
    )


def test_an_environment_variable_may_be_written_in_lower_case(
    config_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("dynakv__limits__value_bytes_max", "7")
    assert load().config.limits.value_bytes_max == 7


def test_members_may_be_tables_strings_or_one_string(
    config_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tables = (
        '[node]\nid = "n1"\n[[cluster.members]]\nid = "n1"\naddress = "localhost:1"\n'
        '[[cluster.members]]\nid = "n2"\naddress = "localhost:2"\nzone = "west"\n'
        '[[cluster.members]]\nid = "n3"\naddress = "localhost:3"\n'
    )
    expected = load_text(config_file, tables).config.members()
    assert expected[1] == Member(NodeId("n2"), "localhost:2", "west")
    flags: dict[str, object] = {"node.id": "n1"}
    assert load_text(config_file, THREE, flags).config.members() == expected
    monkeypatch.setenv(
        "DYNAKV__CLUSTER__MEMBERS", "n1=localhost:1,n2=localhost:2,west, n3=localhost:3"
    )
    assert load(None, flags).config.members() == expected


def test_the_peer_address_defaults_to_the_member_list_entry(config_file: Path) -> None:
    config = load_text(config_file, THREE, {"node.id": "n2"}).config
    assert config.peer_address == "localhost:2"
    assert config.node.zone == "west"


def test_the_stored_address_is_used_if_none_is_configured(config_file: Path) -> None:
    flags: dict[str, object] = {"node.id": "n2"}
    known = load_text(config_file, THREE, flags).config.layout()
    resumed = resume_at_stored_address(load(None, flags).config, known)
    assert (resumed.peer_address, resumed.advertised) == ("localhost:2", "localhost:2")
    for setting in ("listen.peer", "listen.advertise"):
        moved = load(None, {**flags, setting: "localhost:9"}).config
        assert resume_at_stored_address(moved, known) is moved
    listed = load_text(config_file, THREE.replace("localhost:2", "localhost:9"), flags).config
    assert resume_at_stored_address(listed, known) is listed


def test_the_listen_address_is_advertised_instead_of_the_listed_address(
    config_file: Path,
) -> None:
    """The member list dates from the first start, so a node that has moved must override it."""

    def advertised(**listen: str) -> str | None:
        flags: dict[str, object] = {f"listen.{name}": address for name, address in listen.items()}
        flags |= {"node.id": "n2", "insecure": True}
        return load_text(config_file, THREE, flags).config.advertised

    assert advertised() == "localhost:2"
    assert advertised(peer="localhost:9") == "localhost:9"
    assert advertised(peer="localhost:9", advertise="db2:9") == "db2:9"
    assert advertised(peer="0.0.0.0:9") == "localhost:2"


def test_the_listed_address_is_advertised_behind_a_tunnel_or_a_host_name() -> None:
    def advertised(listed: str, peer: str) -> str | None:
        flags = {"node.id": "n1", "cluster.members": f"n1={listed},n2=10.0.0.2:1"}
        return load(flags={**flags, "listen.peer": peer, "insecure": True}).config.advertised

    assert advertised("203.0.113.1:1", "127.0.0.1:1") == "203.0.113.1:1"
    assert advertised("db1:1", "localhost:9") == "db1:1"
    assert advertised("db1:1", "10.0.0.1:1") == "db1:1"
    assert advertised("localhost:1", "127.0.0.1:1") == "localhost:1"
    assert advertised("db1:1", "10.0.0.1:9") == "10.0.0.1:9"
    assert advertised("10.0.0.1:1", "10.0.0.3:1") == "10.0.0.3:1"


def test_a_stored_non_loopback_address_requires_insecure() -> None:
    flags: dict[str, object] = {"node.id": "n2", "node.data_dir": "data"}
    remote = load(None, {**flags, "listen.peer": "db2:1", "insecure": True}).config.layout()
    with pytest.raises(UsageError, match=r'^listen.peer = "db2:1" \(data\): listens beyond'):
        resume_at_stored_address(load(None, flags).config, remote)
    assert (
        resume_at_stored_address(
            load(None, {**flags, "insecure": True}).config, remote
        ).peer_address
        == "db2:1"
    )


def test_all_nodes_of_a_list_derive_the_same_layout(config_file: Path) -> None:
    text = THREE + '[[keyspaces]]\nname = "a"\nreplicas = 2\ngroups = 8\n'
    layouts = [load_text(config_file, text, {"node.id": n}).config.layout() for n in ("n1", "n3")]
    assert layouts[0] == layouts[1]


def test_raft_mode_makes_the_default_keyspace_one_raft_group(config_file: Path) -> None:
    layout = load_text(
        config_file, '[[keyspaces]]\nname = "e"', {"cluster.mode": "raft"}
    ).config.layout()
    found = [(k.settings.name, k.settings.mode, k.settings.groups) for k in layout.keyspaces]
    assert found == [("default", Mode.RAFT, 1), ("e", Mode.LEADERLESS, 256)]


@pytest.mark.parametrize(
    "text", ['[[keyspaces]]\nname = "default"', '[cluster]\njoin = ["localhost:1"]']
)
def test_a_mode_that_could_not_take_effect_is_rejected(config_file: Path, text: str) -> None:
    (error,) = load_errors(config_file, text, {"cluster.mode": "raft", "node.id": "n4"})
    assert error.startswith('cluster.mode = "raft" (--mode)')


@pytest.mark.usefixtures("config_file")
def test_a_restart_may_repeat_or_omit_the_mode_but_not_change_it() -> None:
    raft, default = load(None, {"cluster.mode": "raft"}).config, load().config
    check_stored_mode(raft, raft.layout())
    check_stored_mode(default, raft.layout())
    with pytest.raises(UsageError, match="created in leaderless mode"):
        check_stored_mode(raft, default.layout())


def test_a_keyspace_of_the_file_becomes_settings(config_file: Path) -> None:
    text = (
        '[[keyspaces]]\nname = "a"\nreplicas = 5\ngroups = 8\nhash_tags = true\n'
        'default_level = "all"\ndefault_ttl_ms = 60000\n'
    )
    (settings,) = load_text(config_file, text).config.keyspace_settings()
    assert (settings.name, settings.replicas, settings.groups) == ("a", 5, 8)
    assert settings.hash_tags
    assert settings.default_level is ConsistencyLevel.ALL
    assert settings.default_ttl_ms == 60000


def test_every_flag_names_a_field(config_file: Path) -> None:
    config = load().config
    for name in FLAGS:
        value: object = config
        for part in name.split("."):
            value = getattr(value, part)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (
            "[limits]\nvalue_byte_max = 3\n",
            "limits.value_byte_max = 3 (FILE): unknown key; did you mean 'limits.value_bytes_max'?",
        ),
        (
            "[node]\nrequest_timeout_ms = 4\n",
            (
                "node.request_timeout_ms = 4 (FILE): unknown key; did you mean "
                "'timing.request_timeout_ms'?"
            ),
        ),
        ("[nodes]\nx = 1\n", "nodes = {\"x\": 1} (FILE): unknown key; did you mean 'node'?"),
        (
            "[[keyspaces]]\nname = 'a'\nreplica = 3\n",
            "keyspaces[0].replica = 3 (FILE): unknown key; did you mean 'keyspaces[0].replicas'?",
        ),
        (
            "[limits]\nvalue_bytes_max = 9000000\n",
            "limits.value_bytes_max = 9000000 (FILE): must be at most 8388608",
        ),
        (
            "[storage]\ndata_memory_bytes_max = 512\n",
            "storage.data_memory_bytes_max = 512 (FILE): must be at least 134217728",
        ),
        (
            "[limits]\nvalue_bytes_max = 0\n",
            "limits.value_bytes_max = 0 (FILE): must be at least 1",
        ),
        (
            "[timing]\nhedge_delay_ms = 'soon'\n",
            'timing.hedge_delay_ms = "soon" (FILE): must be an integer',
        ),
        (
            "[timing]\nhedge_delay_ms = true\n",
            "timing.hedge_delay_ms = true (FILE): must be an integer",
        ),
        (
            "[timing]\nhedge_delay_ms = 1.5\n",
            "timing.hedge_delay_ms = 1.5 (FILE): must be an integer",
        ),
        (
            "[timing]\nsuspect_timeout_ms = 1500\n",
            (
                "timing.suspect_timeout_ms = 1500 (FILE): must be at least twice "
                "timing.heartbeat_interval_ms = 1000"
            ),
        ),
        (
            "[timing]\nrecover_after_ms = 1500\n",
            (
                "timing.recover_after_ms = 1500 (FILE): must exceed timing.request_timeout_ms = "
                "2000 by at least 1000"
            ),
        ),
        ("insecure = 'perhaps'\n", 'insecure = "perhaps" (FILE): must be true or false'),
        ("limits = 3\n", "limits = 3 (FILE): must be a table of keys"),
        ("keyspaces = 3\n", "keyspaces = 3 (FILE): must be a list"),
        ("[[keyspaces]]\nreplicas = 3\n", "keyspaces[0].name (FILE): is required"),
        (
            "[[keyspaces]]\nname = 'a'\n[[keyspaces]]\nname = 'a'\n",
            'keyspaces[1].name = "a" (FILE): is listed twice',
        ),
        (
            "[[keyspaces]]\nname = 'a'\nreplicas = 17\n",
            "keyspaces[0].replicas = 17 (FILE): must be at most 16",
        ),
        (
            "[[keyspaces]]\nname = 'a'\nreplicas = 0\n",
            "keyspaces[0].replicas = 0 (FILE): must be at least 1",
        ),
        (
            "[[keyspaces]]\nname = 'a'\ngroups = 100\n",
            "keyspaces[0].groups = 100 (FILE): must be a power of two between 1 and 4096",
        ),
        (
            "[[keyspaces]]\nname = 'a'\ngroups = 8192\n",
            "keyspaces[0].groups = 8192 (FILE): must be a power of two between 1 and 4096",
        ),
        (
            "[[keyspaces]]\nname = 'a'\ndefault_ttl_ms = -1\n",
            "keyspaces[0].default_ttl_ms = -1 (FILE): must be at least 0",
        ),
        (
            "[[keyspaces]]\nname = 'a'\ndefault_level = 'two'\n",
            "keyspaces[0].default_level = \"two\" (FILE): must be 'one', 'quorum' or 'all'",
        ),
        (
            "[[keyspaces]]\nname = 'a'\nmode = 'ordered'\n",
            (
                'keyspaces[0].mode = "ordered" (FILE): this version does not support ordered '
                "keyspaces "
                "(linearizable reads and writes in two quorum rounds) yet; "
                "use 'leaderless' or 'raft'"
            ),
        ),
        (
            "[node]\nid = 'a/b'\n",
            (
                "node.id = \"a/b\" (FILE): must contain only letters, digits, '.', '_' and '-', "
                "and start with a letter or digit"
            ),
        ),
        (
            "[listen]\nclient = 'localhost'\n",
            'listen.client = "localhost" (FILE): must be host:port, such as 127.0.0.1:50051',
        ),
        (
            "[listen]\nclient = 'localhost:0'\n",
            ('listen.client = "localhost:0" (FILE): must have a fixed port between 1 and 65535'),
        ),
        (
            "[listen]\npeer = '127.0.0.1:50051'\n",
            'listen.peer = "127.0.0.1:50051" (FILE): must differ from listen.client',
        ),
        (
            "[listen]\nclient = '0.0.0.0:50051'\n",
            (
                'listen.client = "0.0.0.0:50051" (FILE): listens beyond this machine without TLS '
                "(tls.certs_dir) and authentication (auth.enabled); "
                "see docs/operations/security.md, or set insecure = true (--insecure) "
                "if the network is trusted"
            ),
        ),
        (THREE, "node.id: is required and must be one of the members: n1, n2, n3"),
        (
            THREE + "[node]\nid = 'n4'\n",
            'node.id = "n4" (FILE): is not in cluster.members, which are n1, n2, n3',
        ),
        (
            THREE + "[node]\nid = 'n2'\nzone = 'east'\n",
            (
                "node.zone = \"east\" (FILE): contradicts cluster.members, where n2 has 'west'; "
                "change the member list instead, identically on every node"
            ),
        ),
        (
            "[node]\nid = 'n1'\n[cluster]\nmembers = ['n1=localhost:1', 'n2']\n",
            'cluster.members[1] = "n2" (FILE): must be id=host:port or id=host:port,zone',
        ),
        (
            "[node]\nid = 'n1'\n[cluster]\nmembers = ['n1=localhost:1', 'n2=localhost:1']\n",
            'cluster.members[1].address = "localhost:1" (FILE): is already used by another member',
        ),
        (
            "[node]\nid = 'n1'\n[cluster]\nmembers = ['n1=localhost:1', 'n1=localhost:2']\n",
            'cluster.members[1].id = "n1" (FILE): is listed twice',
        ),
        (
            "[node]\nweight = 0\n",
            "cluster.members: must have a member whose weight is not 0",
        ),
        ("a = \n", "FILE: invalid TOML: Invalid value (at line 1, column 5)"),
        ("_env_file = 'x'\n", "_env_file (FILE): unknown key"),
    ],
)
def test_an_error_names_the_field_value_origin_and_limit(
    config_file: Path, text: str, expected: str
) -> None:
    assert load_errors(config_file, text) == [expected]


@pytest.mark.parametrize("setting", ["node.data_dir", "storage.snapshots_dir"])
def test_the_master_key_must_not_be_stored_with_the_data(config_file: Path, setting: str) -> None:
    text = f"{setting} = '/data'\nencryption.master_key_file = '/x/../data/n1/snapshots/key'\n"
    assert "must be outside /data" in load_errors(config_file, text)[0]


def test_all_errors_are_reported_together(config_file: Path) -> None:
    text = "[limits]\nvalue_bytes_max = 0\n[timing]\nhedge_delay_ms = 0\nx = 1\n"
    assert len(load_errors(config_file, text)) == 3


def test_insecure_allows_a_bind_beyond_loopback(config_file: Path) -> None:
    text = "insecure = true\n[listen]\nclient = '0.0.0.0:50051'\n"
    assert load_text(config_file, text).config.listen.client == "0.0.0.0:50051"


@pytest.mark.parametrize("listener", ["client", "peer", "redis", "http"])
def test_a_bind_beyond_loopback_needs_both_tls_and_authentication(
    config_file: Path, listener: str
) -> None:
    listen = f"listen.{listener} = '10.0.0.1:1'\n"
    tls, auth = "tls.certs_dir = 'certs'\n", "auth.enabled = true\n"
    load_text(config_file, listen + tls + auth)
    assert "without authentication" in load_errors(config_file, listen + tls)[0]
    assert "without TLS" in load_errors(config_file, listen + auth)[0]


def test_the_certificate_directory_supplies_the_files_that_are_not_set(config_file: Path) -> None:
    text = "[tls]\ncerts_dir = 'certs'\nca_file = 'other.pem'\n"
    tls = load_text(config_file, text, {"node.id": "n7"}).config.tls
    files = node_files(Path("certs"), "n7")
    assert (tls.cert_file, tls.key_file) == (files.cert_file, files.key_file)
    assert tls.ca_file == Path("other.pem")


@pytest.mark.parametrize("setting", ["ca_file = 'ca.crt'", "require_client_certificate = true"])
def test_incomplete_tls_settings_do_not_leave_tls_off(config_file: Path, setting: str) -> None:
    errors = load_errors(config_file, f"[tls]\n{setting}\n")
    assert any(error.startswith("tls.cert_file") for error in errors)


def test_a_listed_non_loopback_address_requires_insecure(
    config_file: Path,
) -> None:
    text = "[node]\nid = 'n1'\n[cluster]\nmembers = ['n1=db1:1']\n"
    (error,) = load_errors(config_file, text)
    assert error.startswith('listen.peer = "db1:1": listens beyond this machine')


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        (
            "DYNAKV__LIMITS__VALUE_BYTES_MAX",
            "x",
            'limits.value_bytes_max = "x" (DYNAKV__LIMITS__VALUE_BYTES_MAX): must be an integer',
        ),
        (
            "DYNAKV__LIMIT__X",
            "3",
            'limit.x = "3" (DYNAKV__LIMIT__X): unknown key',
        ),
        (
            "DYNAKV__TIMING__HEDGE_DELAY",
            "3",
            (
                'timing.hedge_delay = "3" (DYNAKV__TIMING__HEDGE_DELAY): unknown key; '
                "did you mean 'timing.hedge_delay_ms'?"
            ),
        ),
        (
            "DYNAKV__KEYSPACES",
            "a",
            (
                'keyspaces = "a" (DYNAKV__KEYSPACES): must be a JSON list: '
                "Expecting value: line 1 column 1 (char 0)"
            ),
        ),
        ("DYNAKV__LIMITS", "x", 'DYNAKV__*: error parsing value for field "limits"'),
    ],
)
def test_a_wrong_environment_variable_is_named(
    config_file: Path, monkeypatch: pytest.MonkeyPatch, name: str, value: str, expected: str
) -> None:
    monkeypatch.setenv(name, value)
    (error,) = load_errors(config_file, "")
    assert error.startswith(expected)


def test_an_error_names_the_flag_that_set_the_value(config_file: Path) -> None:
    (error,) = load_errors(config_file, "", {"listen.client": "x"})
    assert error.startswith('listen.client = "x" (--listen-client): must be host:port')


def test_a_file_that_is_missing_is_a_usage_error(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"nowhere\.toml: No such file or directory"):
        load(tmp_path / "nowhere.toml")


def test_a_binary_file_is_a_usage_error(config_file: Path) -> None:
    config_file.write_bytes(b"\xff\xfe")
    with pytest.raises(UsageError, match="invalid TOML"):
        load(config_file)


def test_too_many_members_are_refused(config_file: Path) -> None:
    members = ",".join(f"n{i}=localhost:{i}" for i in range(1, 258))
    (error,) = load_errors(config_file, "", {"node.id": "n1", "cluster.members": members})
    assert error == "cluster.members (--cluster): has 257 members; must have at most 256"


def test_allowed_hosts_and_origins_are_validated_and_normalized(
    config_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = '[http]\nallowed_hosts = ["kv.example:80"]\nallowed_origins = ["*"]\n'
    errors = "\n".join(load_errors(config_file, text))
    assert "http.allowed_hosts[0]" in errors
    assert "http.allowed_origins[0]" in errors
    monkeypatch.setenv("DYNAKV__HTTP__ALLOWED_HOSTS", "kv.example")
    monkeypatch.setenv("DYNAKV__HTTP__ALLOWED_ORIGINS", "https://A.example:443/,http://b:8080")
    config = load().config
    assert "kv.example" in config.http_hosts
    assert config.http.allowed_origins == ("https://a.example", "http://b:8080")
