"""`ffd daemon token` warns when --project seems to limit an administrator."""

import pytest

WARNS = {
    "--project vision --permission admin": True,
    "--project vision --admin": True,
    "--project vision": False,
    "--project * --admin": False,
    "--admin": False,
}


@pytest.mark.parametrize("options", WARNS)
def test_only_an_admin_token_with_a_project_gets_a_warning(ffd, tmp_path, options):
    config = tmp_path / "ffd.toml"
    config.write_text(f'[daemon]\ntokens_file = "{tmp_path}/tokens.toml"\n')
    result = ffd("daemon", "token", "lead", *options.split(), "--config", str(config))
    assert (result.exit_code, len(result.stdout.split())) == (0, 1)
    assert ("ffd role grant" in result.stderr) == WARNS[options]
