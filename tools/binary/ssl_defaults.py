# ruff: noqa: F821
# The build of ffd's executable appends this text to the standard library's ssl.py. The bundled OpenSSL does not know
# where a Linux distribution keeps its CA certificates. Setting SSL_CERT_FILE would leak into other processes, and
# sitecustomize would miss the helpers that run with `python -S`.

_CA_DIRECTORY = "/etc/ssl/certs"
_CA_FILES = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu, Arch
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # RHEL, Fedora
    "/etc/ssl/ca-bundle.pem",  # SUSE
    "/etc/ssl/cert.pem",
    os.path.join(os.path.dirname(__file__), "cacert.pem"),  # Mozilla's list, for a machine that has none
)


def _set_default_verify_paths(self: SSLContext) -> None:
    """Trust the machine's CA certificates. As in OpenSSL, SSL_CERT_FILE and SSL_CERT_DIR each replace one default."""
    _SSLContext.set_default_verify_paths(self)
    if "SSL_CERT_DIR" not in os.environ and os.path.isdir(_CA_DIRECTORY):
        self.load_verify_locations(capath=_CA_DIRECTORY)
    if "SSL_CERT_FILE" not in os.environ:
        try:
            self.load_verify_locations(cafile=next(filter(os.path.isfile, _CA_FILES)))
        except OSError:  # OpenSSL also ignores a default file that is empty or unreadable.
            return


SSLContext.set_default_verify_paths = _set_default_verify_paths
