"""The AWS key with which the daemon signs upload URLs, so that clients can send data straight to the bucket.

The bucket library, obstore, does not reveal an IAM role's temporary key, so botocore fetches and renews another one for
the same role.
"""

import os
from typing import Any, NamedTuple

import anyio.to_thread

from ffd.errors import Unavailable
from ffd.host.installation import extra_hint
from ffd.plugins.blobs.settings import BlobSettings

# The providers that obstore has too. The others, such as ~/.aws/credentials, could name another identity.
_PROVIDERS = ("assume-role-with-web-identity", "container-role", "iam-role")
_TIMEOUT_S = 5


class Key(NamedTuple):
    """A secret key. Without `key_id`, it belongs to the key with which obstore signs."""

    secret: str
    key_id: str = ""
    token: str = ""


class KeySource:
    def __init__(self, settings: BlobSettings) -> None:
        self._secret = settings.secret_access_key or os.environ.get("AWS_SECRET_ACCESS_KEY", "")
        self._region = settings.region or os.environ.get("AWS_REGION")
        self._credentials: Any = None

    async def current(self) -> Key:
        """Return the explicit key, or else that of the daemon's role. Raise `Unavailable` if there is none."""
        if self._secret:
            return Key(self._secret)
        try:
            return await anyio.to_thread.run_sync(self._role_key, abandon_on_cancel=True)
        except ImportError:
            raise Unavailable(f"signing with a role needs the botocore package; {extra_hint('s3')}") from None
        except Exception as error:  # noqa: BLE001 - botocore's providers raise many unrelated types.
            raise Unavailable(f"the daemon cannot get its role's temporary key: {error}") from None

    def _role_key(self) -> Key:
        from botocore.config import Config
        from botocore.exceptions import NoCredentialsError
        from botocore.session import Session

        if self._credentials is None:
            session = Session()
            session.set_default_client_config(Config(connect_timeout=_TIMEOUT_S, read_timeout=_TIMEOUT_S))
            if self._region:
                session.set_config_variable("region", self._region)
                if "AWS_STS_REGIONAL_ENDPOINTS" not in os.environ:  # Before 1.40, the default is the global endpoint.
                    session.set_config_variable("sts_regional_endpoints", "regional")
            if endpoint := os.environ.get("AWS_METADATA_ENDPOINT"):  # obstore's name for it
                session.set_config_variable("ec2_metadata_service_endpoint", endpoint)
            resolver = session.get_component("credential_provider")
            resolver.providers = [provider for provider in resolver.providers if provider.METHOD in _PROVIDERS]
            self._credentials = resolver.load_credentials()
        if self._credentials is None:
            raise NoCredentialsError
        key = self._credentials.get_frozen_credentials()
        return Key(key.secret_key, key.access_key, key.token)
