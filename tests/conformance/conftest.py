"""Enable detailed assertion messages in the conformance suites that ship with ffd."""

from __future__ import annotations

import pytest

pytest.register_assert_rewrite("ffd.testing.conformance.runtime", "ffd.testing.conformance.store")
