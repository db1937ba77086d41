"""Code that several test files share: pytest plugins, fakes, scenarios and real servers."""
