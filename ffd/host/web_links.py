"""Build the URLs of the web interface's pages."""

from urllib.parse import quote


def page_url(base_url: str, ref: str = "", task: str = "", item: int = -1, *, key: str = "") -> str:
    """Return the URL of the start page, a run, a task or an item, or "" if there is no `base_url`.

    `key` is a key of `ffd web`.
    """
    if not base_url:
        return ""
    url = f"{base_url.rstrip('/')}/ui/" + (f"?key={key}" if key else "")
    if ref:
        url += f"#/runs/{quote(ref, safe='')}"
    if ref and task:
        url += f"/tasks/{quote(task, safe='')}" + (f"?item={item}" if item >= 0 else "")
    return url
