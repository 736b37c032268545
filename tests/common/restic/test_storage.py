"""Neither a location nor its environment can make restic run a command or use the host's cloud identity."""

import json

import pytest

from common.errors import InvalidInputError
from common.restic.storage import (
    ambiguous_lines,
    check_storage,
    parse_environment,
    parse_location,
    public_location,
)


@pytest.mark.parametrize(
    "location",
    [
        "/srv/backup",
        "s3:https://s3.example.com:9000/swarm/a",
        "s3:s3.example.com/swarm",
        "rest:https://user:secret@example.com/",
        "b2:bucket:path",
        "gs:bucket:/",
    ],
)
def test_supported_locations(location) -> None:
    assert parse_location(f" {location}\r\n") == location


@pytest.mark.parametrize(
    "location",
    [
        *("", "/", "relative", "--help", "/a\nb", "/" + "a" * 2000, "rclone:remote:path"),
        *("sftp:host:/path", "s3:https://example.com", "s3:https://example.com/ab"),
        *("https://user:secret@example.com/swarm", "s3:https://user:secret@example.com/swarm"),
        *("rest:https://user:secret/1@example.com/", "rest:https://user:secret%@example.com/"),
    ],
)
def test_other_locations_are_refused(location) -> None:
    with pytest.raises(InvalidInputError, match="repository") as caught:
        parse_location(location)
    assert "secret" not in str(caught.value)


def test_the_password_of_a_url_is_not_shown() -> None:
    assert public_location("rest:http://me:p@ss@host:8000/a") == "rest:http://me:***@host:8000/a"
    assert public_location("rest:http://me:a/b+c=@host/a") == "rest:http://me:***@host/a"
    for location in ("rest:http://host:8000/a@b", "rest:http://[::1]:8000/a@b"):
        assert public_location(location) == location


def test_an_environment_file_as_people_save_it() -> None:
    text = (
        '\ufeff# keys\r\nexport AWS_ACCESS_KEY_ID="id"\r\n\r\nAWS_SECRET_ACCESS_KEY = a/b=$c \r\n'
    )
    assert parse_environment(text.encode()) == {
        "AWS_ACCESS_KEY_ID": "id",
        "AWS_SECRET_ACCESS_KEY": "a/b=$c",
    }


VALUES = {
    '"sesame"  # since May': "sesame",
    "'sesame' # the 'new' one": "sesame",
    "sesame\t# since May": "sesame",
    " # not set": "",
    '"a # b"': "a # b",
    '"a"b"': 'a"b',
    "#a#b": "#a#b",
}


@pytest.mark.parametrize("text", VALUES)
def test_a_comment_is_not_part_of_a_value(text: str) -> None:
    found = parse_environment(f"RESTIC_REST_PASSWORD={text}".encode())
    assert found == {"RESTIC_REST_PASSWORD": VALUES[text]}


@pytest.mark.parametrize(
    ("text", "whole", "is_ambiguous"),
    [
        ("our #1 shop", "our #1 shop", True),
        (" #1", "#1", True),
        ('"a" #b"', 'a" #b', True),
        ('"our #1 shop"', "our #1 shop", False),
        ('"a" # since May', '"a" # since May', False),
        ("a#b", "a#b", False),
    ],
)
def test_release_0_2_0_read_a_value_to_the_end_of_its_line(text, whole, is_ambiguous) -> None:
    data = f"# keys\nRESTIC_REST_PASSWORD={text}\r\n".encode()
    assert parse_environment(data, has_comments=False) == {"RESTIC_REST_PASSWORD": whole}
    assert ambiguous_lines(data) == [2] * is_ambiguous


@pytest.mark.parametrize(
    "line",
    ["RESTIC_PASSWORD_COMMAND=secret", "LD_PRELOAD=secret", "PATH=secret", "secret", "secret=="],
)
def test_other_variables_are_refused_without_their_value(line) -> None:
    with pytest.raises(InvalidInputError, match="storage environment") as caught:
        parse_environment(line.encode())
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    "location", ["s3:example.com/swarm", "gs:swarm", "azure:swarm", "b2:swarm"]
)
def test_an_object_store_needs_explicit_credentials(location) -> None:
    with pytest.raises(InvalidInputError, match="needs"):
        check_storage(location, {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": ""})


KEY = {"type": "service_account", "private_key": "-----BEGIN\nsecret\n"}


@pytest.mark.parametrize(
    "text",
    [
        json.dumps(KEY, indent=2),
        f"GOOGLE_SERVICE_ACCOUNT_KEY={json.dumps(KEY)}",
        f"GOOGLE_APPLICATION_CREDENTIALS='{json.dumps(KEY)}'",
    ],
)
def test_the_secret_can_hold_a_google_key(text) -> None:
    environment = parse_environment(text.encode())
    check_storage("gs:swarm", environment)
    assert {name: json.loads(value) for name, value in environment.items()} == {
        "GOOGLE_SERVICE_ACCOUNT_KEY": KEY
    }


@pytest.mark.parametrize(
    "text",
    [
        json.dumps(KEY | {"type": "external_account"}),
        json.dumps(KEY | {"TYPE": "external_account"}),
        json.dumps(KEY)[:-1],
        '{"a":' + "[" * 10_000,
        "GOOGLE_SERVICE_ACCOUNT_KEY=/secret.json",
    ],
    ids=range(5),
)
def test_other_google_credentials_are_refused(text) -> None:
    with pytest.raises(
        InvalidInputError, match="not the key of a Google service account"
    ) as caught:
        parse_environment(text.encode())
    assert "secret" not in str(caught.value)
