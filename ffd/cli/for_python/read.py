"""Let a Python program read its runs while no daemon is running. The argument is the program's configuration.

For each newline on stdin, this process replies with an address: the daemon's if one is running, and otherwise that of a
read-only server for the state directory. That server is replaced when the state changes. The process exits when stdin
closes, or on SIGTERM.
"""

import json
import os
import sys
from contextlib import AsyncExitStack

import anyio

from ffd.cli.for_python.messages import decode_config, encode_error, encode_reply
from ffd.cli.lifecycle import embedded, routing
from ffd.cli.lifecycle.saved_state import saved_version
from ffd.daemon.bootstrap import cancel_on_signals
from ffd.errors import FfdError
from ffd.host import blas_threads
from ffd.portable.contexts import Config


async def serve(config: Config) -> None:
    served = config
    served_version = None
    with cancel_on_signals():
        async with AsyncExitStack() as server:
            while await _is_asked():
                version = saved_version(config) if routing.has_no_daemon(config) else None
                if version != served_version:
                    await server.aclose()
                    served = config
                    if version is not None:
                        served = await server.enter_async_context(embedded.serve_saved_state(config))
                    served_version = version
                os.write(1, encode_reply(address=served.address.text))


async def _is_asked() -> bool:
    await anyio.wait_readable(0)
    return bool(os.read(0, 1))


def main() -> None:
    blas_threads.limit_on_import()
    try:
        anyio.run(serve, decode_config(json.loads(sys.argv[1])))
    except FfdError as error:
        os.write(1, encode_error(error))
    except BrokenPipeError:  # The program has exited.
        return


if __name__ == "__main__":
    main()
