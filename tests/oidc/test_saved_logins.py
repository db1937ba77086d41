"""A saved login opens in releases that have more or fewer fields than the one that wrote it."""

import json

import pytest

from ffd.errors import Refusal
from ffd.portable.credentials import Login, LoginFile


@pytest.mark.parametrize("missing", Login._fields)
def test_only_fields_without_a_default_are_required(tmp_path, missing):
    file = LoginFile("grpc://127.0.0.1:1")
    file.path = tmp_path / "login.json"
    login = Login(file.address, "token-url", "revoke-url", "ffd", "", "id_token", "token", "refresh", 1.0, 2.0)
    saved = {name: value for name, value in login._asdict().items() if name != missing}
    file.path.write_text(json.dumps({**saved, "from_a_later_release": 1}))
    if missing in Login._field_defaults:
        assert file.read() == login._replace(**{missing: Login._field_defaults[missing]})
    else:
        with pytest.raises(Refusal, match="cannot read the saved login"):
            file.read()
