"""Builds the stages that a target needs, side by side, and makes the image of the last."""

import asyncio
import json
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from common.aio.gather import first_error
from common.errors import InvalidInputError, NotFoundError, SwarmdError
from common.oci import Platform, digest_of, parse_platform
from worker.build.base_images import SCRATCH_IMAGE, BaseImage, BaseImages
from worker.build.cache import BuildCache, Record, key_of
from worker.build.copy import FileCopies
from worker.build.dockerfile.instructions import Copy, Dockerfile, Instruction, Source
from worker.build.dockerfile.parser import parse_dockerfile
from worker.build.image_config import HistoryEntry, image_config, steps_of
from worker.build.interfaces import (
    BuildFailedError,
    BuildOptions,
    BuiltImage,
    ClientSecrets,
    Context,
    Progress,
    Step,
)
from worker.build.layers import Layers, Make, StepResult, StepWork
from worker.build.plan import SCRATCH, Plan, StagePlan, find_stage
from worker.build.run_mounts import RunMounts
from worker.build.stage_state import (
    PROXIES,
    CopyFiles,
    MakeDirectory,
    Operation,
    RunCommand,
    StageState,
    Work,
)
from worker.build.threads import in_build_thread
from worker.build.trees import Tree
from worker.images.progress import Message
from worker.images.spool import in_thread
from worker.images.store import ImageStore
from worker.kernel.fs.directory_trees import remove_tree

EPOCH: Final = "SOURCE_DATE_EPOCH"
SHORT_KEY_LENGTH: Final = 12


@dataclass(frozen=True, slots=True, kw_only=True)
class Machinery:
    """What all builds of a node have in common."""

    images: ImageStore
    bases: BaseImages
    cache: BuildCache
    layers: Layers
    copies: FileCopies
    mounts: RunMounts
    slots: asyncio.Semaphore
    """Steps that run at the same time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BuiltStage:
    """A stage that is done."""

    tree: Tree
    settings: Mapping[str, Any]
    raw: Mapping[str, Any]
    """The config of the image at its bottom."""
    history: tuple[HistoryEntry, ...] = ()
    author: str = ""
    steps: tuple[Record, ...] = ()


@dataclass(slots=True)
class _Done:
    """What a stage has done so far."""

    history: list[HistoryEntry]
    steps: list[Record]


@dataclass(slots=True)
class Build:
    """One build."""

    machinery: Machinery
    dockerfile: Dockerfile
    plan: Plan
    options: BuildOptions
    context: Context
    secrets: ClientSecrets
    progress: Progress
    own: Platform
    _stages: dict[int, asyncio.Task[BuiltStage]] = field(default_factory=dict)
    _images: dict[str, asyncio.Task[BaseImage]] = field(default_factory=dict)
    _steps: dict[tuple[int, int], Step] = field(default_factory=dict)
    _imported: dict[str, Record] = field(default_factory=dict)
    _used_args: set[str] = field(default_factory=set)
    _held: AsyncExitStack = field(default_factory=AsyncExitStack)
    _group: asyncio.TaskGroup = field(default_factory=asyncio.TaskGroup)

    async def run(self) -> BuiltImage:
        """Builds the target.

        Raises:
            SwarmdError: a step failed, or cannot be.
        """
        self._announce()
        try:
            async with self._held:
                async with self._group:
                    for name in self.options.cache_from:
                        await self._import(name)
                    for one in self.plan.stages:
                        self._stages[one.number] = self._group.create_task(self._stage(one))
                return await self._finish(self._stages[self.plan.target].result())
        except BaseExceptionGroup as errors:
            raise first_error(errors) from None

    def _announce(self) -> None:
        """Names all steps, as far as they are known: base images may bring more."""
        listed: list[tuple[tuple[int, int], StagePlan, Source, str]] = []
        for one in self.plan.stages:
            sources = [one.stage.source, *(each.source for each in one.stage.instructions)]
            listed += [
                ((one.number, place), one, source, source.text)
                for place, source in enumerate(sources)
            ]
        sizes = {one.number: len(one.stage.instructions) + 1 for one in self.plan.stages}
        for number, (key, one, source, text) in enumerate(listed, 1):
            before = (key[0], key[1] - 1) if key[1] else (one.parent, sizes.get(one.parent, 0) - 1)
            needs = [self._steps[before].id] if before in self._steps else []
            label = "" if len(self.plan.stages) == 1 else f"{one.name} "
            self._steps[key] = Step(
                id=digest_of(f"{key} {text}".encode()),
                name=f"[{label}{key[1] + 1}/{sizes[one.number]}] {text}",
                instruction=text,
                number=number,
                count=len(listed),
                stage=one.name,
                needs=tuple(needs),
                first_line=source.first_line,
                last_line=source.last_line,
            )
        self.progress.planned(list(self._steps.values()))

    async def _import(self, name: str) -> None:
        """Takes the steps of an image of ``--cache-from``; without one the build goes on."""
        try:
            found = await self._find_image(name, self.own, next(iter(self._steps.values())))
        except SwarmdError as error:
            self.progress.warned(f"no cache from {name}: {error.message}")
            return
        layers = {layer.diff_id: layer.blob for layer in found.tree.layers if layer.blob}
        self._imported |= steps_of(found.raw, layers)

    # ------------------------------------------------------------------------------- stages

    async def _stage(self, one: StagePlan) -> BuiltStage:
        step = self._steps[one.number, 0]
        async with self._reported(step):
            base = await self._base(one, step)
            self.progress.ended(step, image_id=base.tree.key[:SHORT_KEY_LENGTH])
        state = StageState(
            base.settings, self.plan.global_args, self.options.args, self.dockerfile.escape
        )
        done = _Done(history=list(base.history), steps=list(base.steps))
        tree = base.tree
        for text in state.take_triggers():
            for instruction in _trigger(text):
                shown = replace(
                    step, id=digest_of(f"{step.id} {text}".encode()), instruction=text, name=text
                )
                tree = await self._step(shown, state, instruction, tree, done, one)
        for place, instruction in enumerate(one.stage.instructions, 1):
            step = self._steps[one.number, place]
            tree = await self._step(step, state, instruction, tree, done, one)
        self._used_args |= state.used_args
        return BuiltStage(
            tree=tree,
            settings=state.settings,
            raw=base.raw,
            history=tuple(done.history),
            steps=tuple(done.steps),
            author=state.author or base.author,
        )

    async def _base(self, one: StagePlan, step: Step) -> BuiltStage:
        if one.parent >= 0:
            parent = await self._stages[one.parent]
            self.progress.started(step)
            return parent
        if not isinstance(self.options.contexts.get(one.image, ""), str):
            return await self._files_as_base(one, step)
        self.progress.started(step)
        if one.image == SCRATCH:
            image = SCRATCH_IMAGE
        else:
            wanted = one.platform or self.options.platform
            platform = parse_platform(wanted, self.own) if wanted else self.own
            image = await self._image(one.image, platform, step)
        return BuiltStage(tree=image.tree, settings=image.settings, raw=image.raw)

    async def _files_as_base(self, one: StagePlan, step: Step) -> BuiltStage:
        """``FROM`` a named context of files: they are the first layer."""
        text = f"COPY --from={one.image} . /"
        copy = Copy(source=one.stage.source, paths=(".",), target="/", from_=one.image)
        operation = CopyFiles(copy=copy)
        work = Work(
            source=one.stage.source,
            shown=text,
            created_by=f"{text} # buildkit",
            operation=operation,
        )
        result = await self._do(step, work, operation, SCRATCH_IMAGE.tree, one)
        record = result.record
        entry = HistoryEntry(
            created_by=work.created_by,
            created_at=record.created_at if self.epoch is None else None,
            has_layer=bool(record.diff_id),
        )
        return BuiltStage(
            tree=result.tree,
            settings=SCRATCH_IMAGE.settings,
            raw={},
            history=(entry,),
            steps=(record,),
        )

    async def _image(self, name: str, platform: Platform, step: Step) -> BaseImage:
        """An image, looked up once for all stages; its layers stay until the build has ended."""
        named = self.options.contexts.get(name, name)
        if not isinstance(named, str):
            raise InvalidInputError(f"the context {name} holds files, and is no image")
        key = f"{named} {platform}"
        if key not in self._images:
            self._images[key] = self._group.create_task(self._needed_image(named, platform, step))
        return await self._images[key]

    async def _needed_image(self, name: str, platform: Platform, step: Step) -> BaseImage:
        async with self._reported(step):
            return await self._find_image(name, platform, step)

    async def _find_image(self, name: str, platform: Platform, step: Step) -> BaseImage:
        def tell(message: Message) -> None:
            detail = message.get("progressDetail") or {}
            if "current" in detail:
                what = f"{message.get('id', '')} {message.get('status', '')}".strip()
                self.progress.transferred(step, what, detail["current"], detail.get("total", 0))

        found = await self.machinery.bases.find(
            name, self.options, self.secrets, platform=platform, tell=tell
        )
        digests = [layer.diff_id for layer in found.tree.layers]
        digests += [layer.blob.digest for layer in found.tree.layers if layer.blob]
        images = self.machinery.images
        await self._held.enter_async_context(images.arrival(digests))
        if not all(images.content.has_layer(layer.diff_id) for layer in found.tree.layers):
            raise NotFoundError(f"No such image: {name}: it was removed just now")
        return found

    # ------------------------------------------------------------------------------- steps

    async def _step(
        self,
        step: Step,
        state: StageState,
        instruction: Instruction,
        tree: Tree,
        done: _Done,
        one: StagePlan,
    ) -> Tree:
        async with self._reported(step):
            work = state.follow(instruction)
            step = replace(step, instruction=work.shown)
            if work.operation is None:
                self.progress.started(step)
                self.progress.ended(step, image_id=tree.key[:SHORT_KEY_LENGTH])
                done.history.append(HistoryEntry(created_by=work.created_by))
                return tree
            result = await self._do(step, work, work.operation, tree, one)
            for path in result.left_out:
                self.progress.warned(f"{path} is a device, which no image holds", step.first_line)
            record = result.record
            done.steps.append(record)
            has_layer = bool(record.diff_id)
            done.history.append(
                HistoryEntry(
                    created_by=work.created_by,
                    created_at=record.created_at if has_layer and self.epoch is None else None,
                    has_layer=has_layer,
                )
            )
            self.progress.ended(
                step, image_id=record.key[:SHORT_KEY_LENGTH], is_cached=result.is_cached
            )
            return result.tree

    @asynccontextmanager
    async def _reported(self, step: Step) -> AsyncIterator[None]:
        try:
            yield
        except SwarmdError as error:
            if isinstance(error, BuildFailedError) and not error.line:
                error.line = step.first_line
            self.progress.failed(step, str(error))
            raise

    async def _do(
        self, step: Step, work: Work, operation: Operation, tree: Tree, one: StagePlan
    ) -> StepResult:
        key, make = await self._prepared(step, operation, tree, one)
        uncached = self.options.uncached_stages & {one.stage.name, str(one.number)}
        self.progress.started(step)
        async with self.machinery.slots:
            return await self.machinery.layers.step(
                tree,
                StepWork(
                    key=key,
                    description=work.shown,
                    make=make,
                    imported=self._imported.get(key),
                    epoch=self.epoch,
                ),
                hold=self._hold,
                is_cached=self.options.is_cached and not uncached,
            )

    async def _prepared(
        self, step: Step, operation: Operation, tree: Tree, one: StagePlan
    ) -> tuple[str, Make]:
        """The key of a step, and how to do it. What it needs of other stages is there then."""
        machinery = self.machinery
        match operation:
            case RunCommand():
                mounts = await machinery.mounts.prepared(operation, self, one)
                run = machinery.mounts.command(operation, mounts, self, tree, step)
                return key_of("run", tree.key, _run_key(operation), mounts.key), run
            case CopyFiles():
                source = await machinery.copies.prepared(operation.copy, self, one, step)
                return key_of("copy", tree.key, source.key), machinery.copies.copy(source, tree)
            case MakeDirectory():
                key = key_of("mkdir", tree.key, operation.path, operation.user)
                return key, machinery.copies.make_directory(operation, tree)

    def _hold(self, record: Record) -> None:
        """Keeps a record of the cache, and its layer, until the build has ended."""
        self._held.enter_context(self.machinery.cache.using(record))

    @property
    def epoch(self) -> int | None:
        """``SOURCE_DATE_EPOCH``: no file, and no time of the config, is younger."""
        given = self.options.args.get(EPOCH)
        if not given:
            return None
        if not given.isdecimal():
            raise InvalidInputError(f"invalid {EPOCH}: {given}")
        return int(given)

    async def files_of(self, name: str, one: StagePlan, step: Step | None = None) -> Tree | Context:
        """What COPY or a mount names by ``from``: a stage, a named context or an image; "" is the build's context.

        Raises:
            SwarmdError: there is none.
        """
        if not name:
            return self.context
        named = self.options.contexts.get(name)
        if named is not None and not isinstance(named, str):
            return named
        number = None if named else find_stage(self.dockerfile, name, before=one.number)
        if number is not None:
            return (await self._stages[number]).tree
        try:
            return (await self._image(name, self.own, step or self._steps[one.number, 0])).tree
        except NotFoundError as error:
            raise NotFoundError(
                f"{name} is neither an earlier stage nor an image: {error.message}"
            ) from error

    async def scratch(self) -> Path:
        """A new directory that is there until the build has ended."""
        place = await in_thread(self.machinery.images.content.new_directory)
        self._held.push_async_callback(in_thread, remove_tree, str(place))
        return place

    # ------------------------------------------------------------------------------- the image

    async def _finish(self, stage: BuiltStage) -> BuiltImage:
        unused = [
            name
            for name, value in self.options.args.items()
            if value is not None and name not in self._used_args and name not in self._known_args
        ]
        if unused:
            self.progress.warned(
                f"[Warning] One or more build-args {sorted(unused)} were not consumed"
            )
        settings = dict(stage.settings)
        if self.options.labels:
            settings["Labels"] = {**(settings.get("Labels") or {}), **self.options.labels}
        layers = stage.tree.layers
        moment = self._moment(stage, settings) if self.epoch is None else float(self.epoch)
        config = image_config(
            stage.raw,
            settings=settings,
            history=stage.history,
            diff_ids=[layer.diff_id for layer in layers],
            platform=self.own,
            author=stage.author,
            created_at=moment,
            steps=stage.steps if self.epoch is None else (),
        )
        blobs = [layer.blob for layer in layers if layer.blob]
        images, cache = self.machinery.images, self.machinery.cache
        is_new, before = not images.has(digest_of(config)), cache.now()
        if self.options.holds is not None:
            digests = [*(layer.diff_id for layer in layers), *(blob.digest for blob in blobs)]
            await self.options.holds.enter_async_context(images.arrival(digests))
        manifest = b""
        if self.options.stores_image:
            manifest = await images.add_built(config, blobs, self.options.names)
        for warning in images.tag_warnings(self.options.names):
            self.progress.warned(warning)
        await in_build_thread(lambda _: cache.save(before if is_new else None))
        return BuiltImage(
            id=digest_of(config),
            manifest_digest=digest_of(manifest) if manifest else "",
            config=config,
            layers=tuple((layer.diff_id, layer.blob) for layer in layers),
        )

    @property
    def _known_args(self) -> frozenset[str]:
        named = {name for arg in self.dockerfile.global_args for name, _ in arg.names}
        return frozenset({*named, *self.plan.global_args, EPOCH, "BUILDKIT_INLINE_CACHE"}) | PROXIES

    def _moment(self, stage: BuiltStage, settings: Mapping[str, Any]) -> float:
        """When this very image was first made: an unchanged build gives the same image once more."""
        cache = self.machinery.cache
        said = json.dumps([settings, [entry.created_by for entry in stage.history], stage.author])
        key = key_of("image", stage.tree.key, *(one.diff_id for one in stage.tree.layers), said)
        record = cache.find(key) if self.options.is_cached else None
        if record is None:
            now = cache.now()
            record = Record(
                key=key,
                description="image config",
                created_at=now,
                last_used_at=now,
                parent=stage.tree.step,
            )
            cache.add(record)
        return record.created_at


def _trigger(text: str) -> Sequence[Instruction]:
    """An instruction of ONBUILD; a file of its own but for its FROM."""
    return parse_dockerfile(f"FROM {SCRATCH}\n{text}".encode()).stages[0].instructions


def _run_key(command: RunCommand) -> str:
    return json.dumps(
        [
            command.argv,
            sorted(command.env.items()),
            command.user,
            command.directory,
            command.network,
            [[name, text.decode()] for name, text in command.scripts],
        ]
    )
