"""A stand-in for the kubelet plugin of a DRA driver. It accepts every claim and gives the container no device.

    python dra_plugin.py DRIVER KUBELET_DIRECTORY

It prints `prepare CLAIM` and `unprepare CLAIM`. The few protobuf messages that it needs are declared below.
"""

import asyncio
import os
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from grpclib.const import Cardinality, Handler
from grpclib.server import Server

REGISTRATION, PLUGIN = "/pluginregistration.Registration", "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin"
# The fields of each message in the order of their numbers, as `name` for a string or `name:Type` for a list.
MESSAGES = {
    "Empty": "",
    "Info": "type name endpoint versions:",
    "Claim": "namespace uid name",
    "Request": "claims:Claim",
    "Result": "uid outcome:Empty",  # An entry of a map
    "Response": "results:Result",
}


def message_classes(messages: dict[str, str]) -> dict[str, Any]:
    file, field = descriptor_pb2.FileDescriptorProto(name="dra", syntax="proto3"), descriptor_pb2.FieldDescriptorProto
    for name, fields in messages.items():
        message = file.message_type.add(name=name)
        for number, text in enumerate(fields.split(), 1):
            field_name, is_list, kind = text.partition(":")
            label = field.LABEL_REPEATED if is_list else field.LABEL_OPTIONAL
            kinds = {"type": field.TYPE_MESSAGE, "type_name": kind} if kind else {"type": field.TYPE_STRING}
            message.field.add(name=field_name, number=number, label=label, **kinds)
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return {name: message_factory.GetMessageClass(pool.FindMessageTypeByName(name)) for name in messages}


class Plugin:
    def __init__(self, driver: str) -> None:
        self._driver = driver

    def __mapping__(self) -> dict[str, Handler]:
        classes = message_classes(MESSAGES)

        def unary(request: str, response: str, answer: Callable[[Any], dict[str, Any]]) -> Handler:
            async def serve(stream: Any) -> None:
                await stream.send_message(classes[response](**answer(await stream.recv_message())))

            return Handler(serve, Cardinality.UNARY_UNARY, classes[request], classes[response])

        info = {"type": "DRAPlugin", "name": self._driver, "versions": ["v1.DRAPlugin"]}
        return {
            f"{REGISTRATION}/GetInfo": unary("Empty", "Info", lambda _: info),
            f"{REGISTRATION}/NotifyRegistrationStatus": unary("Empty", "Empty", registered),
            f"{PLUGIN}/NodePrepareResources": unary("Request", "Response", partial(accept, "prepare")),
            f"{PLUGIN}/NodeUnprepareResources": unary("Request", "Response", partial(accept, "unprepare")),
        }


def registered(_: Any) -> dict[str, Any]:
    print("registered", flush=True)
    return {}


def accept(action: str, request: Any) -> dict[str, Any]:
    for claim in request.claims:
        print(action, claim.name, flush=True)
    return {"results": [{"uid": claim.uid, "outcome": [{}]} for claim in request.claims]}


async def main(driver: str, directory: str) -> None:
    os.chdir(f"{directory}/plugins_registry")  # A socket's path must be short.
    server = Server([Plugin(driver)])
    await server.start(path=f"{driver}.sock")
    await server.wait_closed()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
