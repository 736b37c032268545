"""Credentials pass through a header as they are."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from common.errors import InvalidInputError
from common.images.registry_auth import (
    Credentials,
    credentials_of,
    decode_credentials,
    encode_credentials,
)


@given(
    st.builds(
        Credentials,
        username=st.text(min_size=1),
        password=st.text(),
        server_address=st.text(),
        registry_token=st.text("abc-._~+/=", max_size=9),
    )
)
def test_what_is_written_is_what_is_read(credentials: Credentials) -> None:
    assert decode_credentials(encode_credentials(credentials)) == credentials


@pytest.mark.parametrize("token", ["a\r\nHost: b", "ü"])
def test_refuses_a_token_that_would_be_another_header(token: str) -> None:
    with pytest.raises(InvalidInputError, match="invalid credentials: the token"):
        credentials_of({"registrytoken": token})
