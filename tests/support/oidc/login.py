"""Log in through the CLI."""

from ffd.client.login_flows import LoginFlow
from ffd.portable.credentials import LoginFile
from ffd.proto.ffd.v1.login_pb2 import Provider
from support.oidc.fake_issuer import WRITERS, get

ADDRESS = "grpcs://ffd.invalid:443"  # names a saved login; nothing connects to it
PROJECT = WRITERS["project"]


def flow_of(issuer, address=ADDRESS):
    return LoginFlow(address, Provider(issuer=issuer.url, client_id="ffd-cli"))


def log_in(issuer, address=ADDRESS, **changes):
    """Save a login with the given changes, and return its file."""
    file = LoginFile(address)
    with file.locked():
        file.write(flow_of(issuer, file.address).in_browser(get)._replace(**changes))
    return file
