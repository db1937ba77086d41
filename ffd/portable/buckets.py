"""The object storage services that ffd can use, and the environment variables that configure each of them."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

# The parts of an error that would crowd out its reason, and the server's copy of the request, which may have a token.
_NOISE = re.compile(
    r"<\?xml.*?\?>|Server returned non-2xx |(<(Token-0|StringToSign|CanonicalRequest)>|\n\nDebug source).*", re.DOTALL
)
# S3 answers with a 301 that has no address, or with one of these codes. obstore reports both only as text.
_WRONG_REGION = re.compile(
    r"redirect without LOCATION|<Code>(AuthorizationHeaderMalformed|IllegalLocationConstraintException)</Code>"
)
# A pseudo-setting for the other credentials that obstore reads in the daemon. A task's transfers never use them.
_DAEMON_ONLY = "daemon_only"


class Service(NamedTuple):
    """An object storage service. A setting is an entry of obstore's `config`.

    Attributes:
        store: The name of the class in `obstore.store`.
        variables: The environment variables of each setting, in order of precedence.
        keys: The groups of settings that are explicit credentials, in order of precedence.
        identities: The groups of settings with which a cluster gives a pod its own identity.
        keys_hint: Tells a task without credentials what to do.
        endpoint: The setting for the server's URL that overrides all others.
        upload_headers: What a presigned upload must send.
    """

    name: str
    store: str
    variables: dict[str, tuple[str, ...]]
    keys: tuple[tuple[str, ...], ...]
    identities: tuple[tuple[str, ...], ...]
    keys_hint: str
    endpoint: str
    upload_headers: tuple[tuple[str, str], ...] = ()

    @property
    def credential_settings(self) -> set[str]:
        return {name for group in (*self.keys, *self.identities) for name in group} | {_DAEMON_ONLY}

    def settings_in(self, env: Mapping[str, str]) -> dict[str, str]:
        return {name: env[each] for name, names in self.variables.items() for each in names[::-1] if env.get(each)}


AMAZON = Service(
    name="S3",
    store="S3Store",
    variables={
        "access_key_id": ("AWS_ACCESS_KEY_ID",),
        "secret_access_key": ("AWS_SECRET_ACCESS_KEY",),
        "session_token": ("AWS_SESSION_TOKEN",),
        "region": ("AWS_REGION", "AWS_DEFAULT_REGION"),
        "endpoint": ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"),
        "role_arn": ("AWS_ROLE_ARN",),
        "role_session_name": ("AWS_ROLE_SESSION_NAME",),
        "web_identity_token_file": ("AWS_WEB_IDENTITY_TOKEN_FILE",),
        "endpoint_url_sts": ("AWS_ENDPOINT_URL_STS",),
        "container_credentials_full_uri": ("AWS_CONTAINER_CREDENTIALS_FULL_URI",),
        "container_authorization_token_file": ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",),
        "server_side_encryption": ("AWS_SERVER_SIDE_ENCRYPTION",),
        "sse_kms_key_id": ("AWS_SSE_KMS_KEY_ID",),
        "sse_bucket_key_enabled": ("AWS_SSE_BUCKET_KEY_ENABLED",),
        "sse_customer_key_base64": ("AWS_SSE_CUSTOMER_KEY_BASE64",),
        "virtual_hosted_style_request": ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST",),
        "request_payer": ("AWS_REQUEST_PAYER",),
        "checksum_algorithm": ("AWS_CHECKSUM_ALGORITHM",),
        _DAEMON_ONLY: ("AWS_TOKEN", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN"),
    },
    keys=(("access_key_id", "secret_access_key", "session_token"), ("access_key_id", "secret_access_key")),
    identities=(
        ("role_arn", "web_identity_token_file"),
        ("container_credentials_full_uri", "container_authorization_token_file"),
    ),
    keys_hint="set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the task's `secrets`",
    endpoint="aws_endpoint_url_s3",
)
GOOGLE = Service(
    name="Google Cloud Storage",
    store="GCSStore",
    variables={
        "service_account_key": ("GOOGLE_SERVICE_ACCOUNT_KEY",),
        "service_account": ("GOOGLE_SERVICE_ACCOUNT", "GOOGLE_SERVICE_ACCOUNT_PATH"),
        "application_credentials": ("GOOGLE_APPLICATION_CREDENTIALS",),
        "base_url": ("GOOGLE_BASE_URL",),
        _DAEMON_ONLY: ("GOOGLE_BEARER_TOKEN", "SERVICE_ACCOUNT"),
    },
    keys=(("service_account_key",), ("service_account",), ("application_credentials",)),
    identities=(),  # GKE sets no variables.
    keys_hint="set GOOGLE_SERVICE_ACCOUNT_KEY in the task's `secrets`",
    endpoint="base_url",
)
AZURE = Service(
    name="Azure Blob Storage",
    store="AzureStore",
    variables={
        "account_name": ("AZURE_STORAGE_ACCOUNT_NAME",),
        "account_key": ("AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_ACCESS_KEY"),
        "sas_key": ("AZURE_STORAGE_SAS_TOKEN", "AZURE_STORAGE_SAS_KEY"),
        "endpoint": ("AZURE_STORAGE_ENDPOINT",),
        "client_id": ("AZURE_CLIENT_ID",),
        "client_secret": ("AZURE_CLIENT_SECRET",),
        "tenant_id": ("AZURE_TENANT_ID",),
        "federated_token_file": ("AZURE_FEDERATED_TOKEN_FILE",),
        "authority_host": ("AZURE_AUTHORITY_HOST",),
        "encryption_key": ("AZURE_STORAGE_ENCRYPTION_KEY",),
        _DAEMON_ONLY: (
            "AZURE_STORAGE_MASTER_KEY",
            "AZURE_STORAGE_CLIENT_SECRET",
            "AZURE_STORAGE_TOKEN",
            "AZURE_FABRIC_SESSION_TOKEN",
            "IDENTITY_HEADER",
        ),
    },
    keys=(("account_key",), ("sas_key",), ("client_id", "tenant_id", "client_secret")),
    identities=(("client_id", "tenant_id", "federated_token_file"),),
    keys_hint="set AZURE_STORAGE_ACCOUNT_KEY or AZURE_STORAGE_SAS_TOKEN in the task's `secrets`",
    endpoint="endpoint",
    upload_headers=(("x-ms-blob-type", "BlockBlob"),),
)
SERVICES = {"s3://": AMAZON, "gs://": GOOGLE, "az://": AZURE}
BUCKET_SCHEMES = tuple(SERVICES)


def split_uri(uri: str) -> tuple[Service, str, str]:
    """Return the service, bucket and key of a URI that starts with one of `BUCKET_SCHEMES`."""
    scheme, separator, rest = uri.partition("://")
    bucket, _, key = rest.partition("/")
    return SERVICES[scheme + separator], bucket, key


def error_reason(error: Exception) -> str:
    """Return an error of obstore on one line, with the server's answer but without the debug output."""
    return " ".join(_NOISE.sub("", str(error)).split())


def is_wrong_region(error: Exception) -> bool:
    """Return whether an error of obstore is S3's answer to a request for a bucket in another region."""
    return bool(_WRONG_REGION.search(str(error)))
