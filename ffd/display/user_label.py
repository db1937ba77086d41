"""Show a user's display name beside their name."""


def user_label(name: str, display_name: str) -> str:
    """Format a user as `sso:7f3a ("Ana Lima")`.

    Users may choose their display name. It is therefore quoted and comes last, where truncation removes it first.
    """
    quoted = display_name.replace("\\", "\\\\").replace('"', '\\"')
    return f'{name} ("{quoted}")' if display_name else name
