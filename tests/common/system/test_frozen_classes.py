import subprocess
import sys

PROGRAM = """
import copy, dataclasses, gc
from common.model.copy import changed
from common.model.meta import Stored
from common.model.task import Task
from common.system.frozen_classes import share_frozen_methods

share_frozen_methods()
gc.collect()
print([kind is Task for kind in Stored.__subclasses__() if kind.__name__ == "Task"])
task = copy.deepcopy(changed(Task(id="a"), slot=2))
for change in (lambda: setattr(task, "slot", 3), lambda: delattr(task, "slot")):
    try:
        change()
    except dataclasses.FrozenInstanceError as error:
        print(error)
print(task.slot)
"""


def test_the_unused_class_is_freed_and_objects_stay_frozen():
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], text=True).splitlines() == [
        "[True]",
        "cannot assign to field 'slot'",
        "cannot delete field 'slot'",
        "2",
    ]
