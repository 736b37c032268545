"""Anonymous volumes that the tasks of a slot share (``swarmd.volume.keep-anonymous``)."""

from dataclasses import replace
from posixpath import normpath

from worker.volumes.records import VolumeRecords
from worker.volumes.volume import SlotVolumes, Volume


async def slot_volume(
    records: VolumeRecords, wanted: Volume, slot: SlotVolumes, target: str
) -> Volume:
    """The record of a slot's anonymous volume. One that is taken over from the previous task keeps its name."""
    key = slot.key(target)
    known = records.find(key) or next(
        (volume for volume in records.by_name.values() if volume.slot_key == key), None
    )
    if known is not None:
        return known

    def kept(volume: Volume) -> Volume:
        labels = {**volume.labels, **slot.labels}
        return replace(
            volume, labels=labels, is_kept=True, service_id=slot.service_id, slot_key=key
        )

    name = slot.previous.get(normpath(target), "")
    async with records.lock(name):
        old = records.find(name)
        if old and old.is_anonymous and not old.is_kept and old.options == wanted.options:
            await records.rewrite(kept(old))
            return records.by_name[name]
    return kept(replace(wanted, name=key))
