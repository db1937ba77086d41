"""The `Schedules` gRPC service."""

from ffd.api.access import Access
from ffd.api.grpc.server import unary
from ffd.api.grpc.workflows import decode_submission, submit_reply
from ffd.api.server_context import ServerContext
from ffd.proto.ffd.v1 import schedules_grpc, workflows_pb2
from ffd.proto.ffd.v1 import schedules_pb2 as pb
from ffd.protocol.codec import decode_map, decode_object
from ffd.protocol.schedule_shapes import DEFAULT_CATCH_UP_MS, ScheduleList, SchedulePage, Timetable


class Schedules(schedules_grpc.SchedulesBase):
    def __init__(self, server: ServerContext) -> None:
        self.server = server

    @unary("set_schedule")
    async def Set(self, access: Access, request: pb.SetScheduleRequest) -> SchedulePage:
        given = request.timetable
        catch_up_ms = given.catch_up_ms if given.HasField("catch_up_ms") else DEFAULT_CATCH_UP_MS
        timetable = Timetable(given.cron, given.timezone or "UTC", given.overlap, catch_up_ms, given.on)
        submission = decode_submission(request.submission, request.submission.source)
        return await self.server.schedules.set(access, request.name, timetable, submission, force=request.force)

    @unary("schedules")
    async def List(self, access: Access, request: pb.ListSchedulesRequest) -> ScheduleList:
        return await self.server.schedules.page(access, request.project, request.after)

    @unary("get_schedule")
    async def Get(self, access: Access, request: pb.ScheduleRequest) -> SchedulePage:
        return await self.server.schedules.get(access, request.name, request.project, source=request.source)

    @unary("pause_schedule")
    async def Pause(self, access: Access, request: pb.ScheduleRequest) -> SchedulePage:
        return await self.server.schedules.pause(access, request.name, request.project)

    @unary("resume_schedule")
    async def Resume(self, access: Access, request: pb.ScheduleRequest) -> SchedulePage:
        return await self.server.schedules.resume(access, request.name, request.project)

    @unary("run_schedule")
    async def Run(self, access: Access, request: pb.ScheduleRequest) -> workflows_pb2.SubmitReply:
        params, params_text = decode_object(request.params_json, "params"), decode_map(request.params_text)
        result = await self.server.schedules.run(
            access, request.name, request.project, request.key, request.at, params=params, params_text=params_text
        )
        return submit_reply(result)

    @unary("remove_schedule")
    async def Remove(self, access: Access, request: pb.ScheduleRequest) -> SchedulePage:
        return await self.server.schedules.remove(access, request.name, request.project, force=request.force)
