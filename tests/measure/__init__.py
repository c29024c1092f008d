"""Programs that only print figures. They contain no tests."""
