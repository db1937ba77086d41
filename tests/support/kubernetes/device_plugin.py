"""A stand-in for a kubelet's device plugin. It advertises healthy devices, and cannot give them to a container."""

import asyncio
import os
import sys
from typing import Any

from grpclib.client import Channel, UnaryUnaryMethod
from grpclib.const import Cardinality, Handler
from grpclib.server import Server

from support.kubernetes.dra_plugin import message_classes

DEVICES_COUNT = 8
CLASSES = message_classes(
    {"Empty": "", "Registration": "version endpoint resource", "Device": "id health", "Devices": "devices:Device"}
)
Empty, Registration, Devices = (CLASSES[name] for name in ("Empty", "Registration", "Devices"))


class Plugin:
    def __mapping__(self) -> dict[str, Handler]:
        return {
            "/v1beta1.DevicePlugin/GetDevicePluginOptions": Handler(
                self.options, Cardinality.UNARY_UNARY, Empty, Empty
            ),
            "/v1beta1.DevicePlugin/ListAndWatch": Handler(self.watch, Cardinality.UNARY_STREAM, Empty, Devices),
        }

    async def options(self, stream: Any) -> None:
        await stream.send_message(Empty())

    async def watch(self, stream: Any) -> None:
        await stream.send_message(Devices(devices=[{"id": str(n), "health": "Healthy"} for n in range(DEVICES_COUNT)]))
        await asyncio.Event().wait()


async def main(resource: str, kubelet_pid: str) -> None:
    os.chdir(f"/proc/{kubelet_pid}/root/var/lib/kubelet/device-plugins")
    endpoint = f"{os.getpid()}.sock"
    server = Server([Plugin()])
    await server.start(path=endpoint)
    async with Channel(path="kubelet.sock") as channel:
        register = UnaryUnaryMethod(channel, "/v1beta1.Registration/Register", Registration, Empty)
        await register(Registration(version="v1beta1", endpoint=endpoint, resource=resource))
    await server.wait_closed()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
