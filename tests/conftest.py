"""What holds for every unit test."""

from hypothesis import HealthCheck, settings

# On a busy machine an example takes as long as it takes. All else is as the environment has it: where CI is set, the
# same examples are drawn every time.
settings.register_profile(
    "patient",
    parent=settings.default,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("patient")
