"""The HTTP server, its routes and their OpenAPI description.

Start with `route`, which defines a route, and `routes`, the route table. Then read `server`, which handles requests.

    schemas               `schemas`, `validation`, `openapi`
    calls from tasks      `task_routes`, `log_route`, `use_route`, `uv_route`
    blobs and artifacts   `blob_routes`, `blob_batch_routes`, `artifact_routes`, `lent_connection`
    other features        one module each, such as `schedule_routes` or `diff_route`
"""
