"""Builds the stages that a target needs, side by side, and makes the image of the last."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from common.aio.gather import first_error
from common.errors import InvalidInputError, NotFoundError, SwarmdError
from common.images.oci import Platform, digest_of, fits
from common.text.warning_lists import first_warnings
from worker.build.base_images import SCRATCH_IMAGE, BaseImage, BaseImages
from worker.build.cache import BuildCache, Record, key_of, namespaced
from worker.build.copy import FileCopies
from worker.build.dockerfile.instructions import Copy, Dockerfile, Instruction, Run, Source
from worker.build.dockerfile.parser import parse_trigger
from worker.build.image_config import HistoryEntry, check_entries, encoded, image_config, steps_of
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
from worker.build.plan import SCRATCH, Plan, StagePlan, platform_of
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
from worker.build.threads import in_build_thread, in_dockerfile_thread
from worker.build.trees import Tree
from worker.images.progress import Message
from worker.images.spool import in_thread
from worker.images.store import ImageStore
from worker.kernel.fs.directory_trees import remove_tree

EPOCH: Final = "SOURCE_DATE_EPOCH"
SHORT_KEY_LENGTH: Final = 12
STAGES_MAX: Final = 32
"""Stages of one build that are under way at a time. They start in the order of the file, and need earlier ones only."""
BATCH_STEPS: Final = 128
BATCH_SECONDS: Final = 0.005
"""Instructions are evaluated in a thread, ahead of their steps: this many, or for this long."""
SHOWN_CHARACTERS_MAX: Final = 8192
"""Of an instruction in progress messages and cache records."""
WARNINGS_MAX: Final = 200
_TRIGGER_COST: Final = 1024
"""What an ONBUILD instruction takes from the budget, besides its text."""

Evaluated = tuple[Step, Work | InvalidInputError]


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
    platform: Platform
    raw: Mapping[str, Any]
    """The config of the image at its bottom."""
    config: StageState | Mapping[str, Any]
    """The settings of an image, or the state after a stage's last instruction."""
    done: "_Done | None" = None
    author: str = ""


@dataclass(slots=True)
class _Done:
    """What a stage has done so far."""

    below: "_Done | None"
    """Of the stage that it is built on."""
    history: list[HistoryEntry] = field(default_factory=list)
    steps: list[Record] = field(default_factory=list)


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
    _warnings: set[str] = field(default_factory=set)
    _children: Counter[int] = field(default_factory=Counter)
    """How many stages are built on a stage."""
    _held: AsyncExitStack = field(default_factory=AsyncExitStack)
    _group: asyncio.TaskGroup = field(default_factory=asyncio.TaskGroup)

    async def run(self) -> BuiltImage:
        """Builds the target.

        Raises:
            SwarmdError: a step failed, or cannot be.
        """
        found = self.dockerfile.warnings
        texts = first_warnings((f"{lint.rule}: {lint.message}" for lint in found), WARNINGS_MAX)
        for text, lint in zip(texts, found, strict=False):
            self.progress.warned(text, lint.line)
        await in_dockerfile_thread(self._name_steps)
        self.progress.planned(list(self._steps.values()))
        await asyncio.sleep(0)
        window = asyncio.Semaphore(STAGES_MAX)
        try:
            async with self._held:
                async with self._group:
                    for name in self.options.cache_from:
                        await self._import(name)
                    for one in self.plan.stages:
                        await window.acquire()
                        task = self._stages[one.number] = self._group.create_task(self._stage(one))
                        task.add_done_callback(lambda _: window.release())
                return await self._finish(self._stages[self.plan.target].result())
        except BaseExceptionGroup as errors:
            raise first_error(errors) from None

    def _name_steps(self) -> None:
        """Names all steps, as far as they are known: base images may bring more."""
        self._children.update(one.parent for one in self.plan.stages)
        listed: list[tuple[tuple[int, int], StagePlan, Source, str]] = []
        for one in self.plan.stages:
            sources = [one.stage.source, *(each.source for each in one.stage.instructions)]
            listed += [
                ((one.number, place), one, source, _shown(source.text))
                for place, source in enumerate(sources)
            ]
        sizes = {one.number: len(one.stage.instructions) + 1 for one in self.plan.stages}
        for number, (key, one, source, text) in enumerate(listed, 1):
            before = (key[0], key[1] - 1) if key[1] else (one.parent, sizes.get(one.parent, 0) - 1)
            needs = [self._steps[before].id] if before in self._steps else []
            label = "" if len(self.plan.stages) == 1 else f"{_shown(one.name)} "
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

    def _warn(self, message: str, line: int) -> None:
        """Reports a warning once."""
        if message not in self._warnings and len(self._warnings) <= WARNINGS_MAX:
            self._warnings.add(message)
            is_shown = len(self._warnings) <= WARNINGS_MAX
            self.progress.warned(message if is_shown else "further warnings are not shown", line)

    async def _import(self, name: str) -> None:
        """Takes the steps of an image of ``--cache-from``; without one the build goes on."""
        try:
            found = await self._find_image(
                name, self.plan.platform, next(iter(self._steps.values()))
            )
        except SwarmdError as error:
            self.progress.warned(f"cannot import cache from {name}: {error.message}")
            return
        layers = {layer.diff_id: layer.blob for layer in found.tree.layers if layer.blob}
        self._imported |= steps_of(found.raw, layers)

    # ------------------------------------------------------------------------------- stages

    async def _stage(self, one: StagePlan) -> BuiltStage:
        step = self._steps[one.number, 0]
        async with self._reported(step):
            base = await self._base(one, step)
            self.progress.ended(step, image_id=base.tree.key[:SHORT_KEY_LENGTH])
        done, tree = _Done(below=base.done), base.tree
        state: StageState | None = None

        def evaluate() -> Iterator[Evaluated]:
            nonlocal state
            try:
                state = self._state_on(base, one)
                triggers = state.begin_stage()
            except InvalidInputError as error:
                yield step, error
                return
            yield from self._evaluate(one, state, triggers)

        evaluated, has_more = evaluate(), True
        while has_more:
            batch, has_more = await in_dockerfile_thread(
                lambda: _batch(evaluated, self.machinery.cache.now)
            )
            for shown, work in batch:
                tree = await self._step(shown, work, tree, done, one)
        assert state is not None  # noqa: S101 - its step has raised the error otherwise
        self._used_args |= state.used_args
        return replace(base, tree=tree, config=state, done=done, author=state.author or base.author)

    def _state_on(self, base: BuiltStage, one: StagePlan) -> StageState:
        """The only stage on another takes over its state, so that a chain of stages copies nothing."""
        config = base.config
        if isinstance(config, StageState) and self._children[one.parent] == 1:
            return config
        return StageState(
            _settings(base),
            self.plan.global_args,
            self.options.args,
            self.dockerfile.escape,
            self.plan.budget,
        )

    def _evaluate(
        self, one: StagePlan, state: StageState, triggers: Sequence[str]
    ) -> Iterator[Evaluated]:
        """Applies the instructions to the config. An error is the last item: the steps before it still run."""
        first = step = self._steps[one.number, 0]
        instructions: Sequence[Instruction] = one.stage.instructions
        runs = (place for place, each in enumerate(instructions, 1) if isinstance(each, Run))
        last_run = max(runs, default=0)
        try:
            for text in triggers:
                shown = _shown(text)
                step_id = digest_of(f"{first.id} {shown}".encode())
                step = replace(first, id=step_id, instruction=shown, name=shown)
                self.plan.budget.spend(_TRIGGER_COST + len(text))
                yield step, state.follow(parse_trigger(text))
            for place, instruction in enumerate(instructions, 1):
                step = self._steps[one.number, place]
                work = state.follow(instruction)
                if work.volumes and self.options.is_classic and place < last_run:
                    work = replace(work, operation=MakeDirectory(paths=work.volumes, user=""))
                yield replace(step, instruction=_shown(work.shown)), work
        except InvalidInputError as error:
            yield step, error

    async def _base(self, one: StagePlan, step: Step) -> BuiltStage:
        wanted = platform_of(one.platform, self.own) if one.platform else self.plan.platform
        if one.parent >= 0:
            parent = await self._stages[one.parent]
            self.progress.started(step)
            if one.platform and fits(wanted, parent.platform) is None:
                message = (
                    f"--platform={wanted} has no effect on a stage built for {parent.platform}"
                )
                self._warn(message, step.first_line)
            return parent
        if not isinstance(self.options.contexts.get(one.image, ""), str):
            return await self._files_as_base(one, step, wanted)
        self.progress.started(step)
        is_scratch = one.image == SCRATCH
        image = SCRATCH_IMAGE if is_scratch else await self._image(one.image, wanted, step)
        platform = image.platform(wanted)
        if fits(wanted, platform) is None:
            message = f"base image {one.image} has the platform {platform}, expected {wanted}"
            self._warn(f"InvalidBaseImagePlatform: {message}", step.first_line)
        return BuiltStage(tree=image.tree, platform=platform, raw=image.raw, config=image.settings)

    async def _files_as_base(self, one: StagePlan, step: Step, platform: Platform) -> BuiltStage:
        """``FROM`` a named context of files: they are the first layer."""
        text = f"COPY --from={one.image} . /"
        copy = Copy(source=one.stage.source, paths=(".",), target="/", from_=one.image)
        operation = CopyFiles(copy=copy)
        result = await self._do(step, text, operation, SCRATCH_IMAGE.tree, one)
        record = result.record
        entry = HistoryEntry(
            created_by=f"{text} # buildkit",
            created_at=record.created_at if self.epoch is None else None,
            has_layer=bool(record.diff_id),
        )
        return BuiltStage(
            tree=result.tree,
            platform=platform,
            raw={},
            config=SCRATCH_IMAGE.settings,
            done=_Done(below=None, history=[entry], steps=[record]),
        )

    async def _image(self, name: str, platform: Platform, step: Step) -> BaseImage:
        """An image, looked up once for all stages; its layers stay until the build has ended."""
        named = self.options.contexts.get(name, name)
        if not isinstance(named, str):
            raise InvalidInputError(f"the context {name} contains files, not an image")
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
        await self._held.enter_async_context(images.staging.arrival(digests))
        if not all(images.content.has_layer(layer.diff_id) for layer in found.tree.layers):
            raise NotFoundError(f"No such image: {name}: it was removed during the build")
        if not await images.repair.check(layer.diff_id for layer in found.tree.layers):
            raise NotFoundError(
                f"No such image: {name}: it had a damaged layer and was removed",
                hint="pull, load or build it again",
            )
        return found

    # ------------------------------------------------------------------------------- steps

    async def _step(
        self,
        step: Step,
        work: Work | InvalidInputError,
        tree: Tree,
        done: _Done,
        one: StagePlan,
    ) -> Tree:
        async with self._reported(step):
            if isinstance(work, InvalidInputError):
                raise work
            for warning in work.warnings:
                self._warn(warning, step.first_line)
            await asyncio.sleep(
                0
            )  # neither a change of the config nor a cached step waits for anything
            if work.operation is None:
                self.progress.started(step)
                self.progress.ended(step, image_id=tree.key[:SHORT_KEY_LENGTH])
                done.history.append(HistoryEntry(created_by=work.created_by))
                return tree
            result = await self._do(step, step.instruction, work.operation, tree, one)
            for reason in result.left_out[: WARNINGS_MAX + 1]:
                self._warn(reason, step.first_line)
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
        self, step: Step, description: str, operation: Operation, tree: Tree, one: StagePlan
    ) -> StepResult:
        key, make = await self._prepared(step, operation, tree, one)
        key = namespaced(key, self.options)
        uncached = self.options.uncached_stages & {one.stage.name, str(one.number)}
        self.progress.started(step)
        async with self.machinery.slots:
            return await self.machinery.layers.step(
                tree,
                StepWork(
                    key=key,
                    description=description,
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
                key = key_of("run", tree.key, operation.identity, mounts.key)
                if self.options.network in ("none", "host") and not self.options.is_classic:
                    key = key_of(key, self.options.network)  # as in BuildKit
                return key, run
            case CopyFiles():
                source = await machinery.copies.prepared(operation.copy, self, one, step)
                return key_of("copy", tree.key, source.key), machinery.copies.copy(source, tree)
            case MakeDirectory():
                key = key_of("mkdir", tree.key, *operation.paths, operation.user)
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
        number = None if named else self._stage_before(name, one)
        if number is not None:
            return (await self._stages[number]).tree
        try:
            shown = step or self._steps[one.number, 0]
            return (await self._image(name, self.plan.platform, shown)).tree
        except NotFoundError as error:
            raise NotFoundError(
                f"{name} is neither an earlier stage nor an image: {error.message}"
            ) from error

    def _stage_before(self, name: str, one: StagePlan) -> int | None:
        """The stage that ``from`` names; None if no stage has this name.

        Raises:
            InvalidInputError: the stage is not built before this one.
        """
        number = self.plan.names.find(name, before=one.number)
        if number is None and self.plan.names.find(name, before=one.number + 1) is not None:
            raise InvalidInputError(f"circular dependency detected on stage: {one.name}")
        if number is None and self.plan.names.find(name) is not None:
            raise InvalidInputError(
                f'cannot copy from stage "{name}", it needs to be defined before current stage "{one.name}"'
            )
        if number is not None and number not in self._stages:
            raise InvalidInputError(
                f"stage {name} was not built: it is only referenced by a variable or an ONBUILD instruction",
                hint="reference it by name in a --from flag in the Dockerfile",
            )
        return number

    async def scratch(self) -> Path:
        """A new directory that is there until the build has ended."""
        place = await in_thread(self.machinery.images.content.new_directory)
        self._held.push_async_callback(in_thread, remove_tree, str(place))
        return place

    # ------------------------------------------------------------------------------- the image

    async def _finish(self, stage: BuiltStage) -> BuiltImage:
        is_empty = not (stage.raw or self.options.labels or any(_flat(stage.done)))
        if self.options.is_classic and is_empty:
            raise InvalidInputError("No image was generated. Is your Dockerfile empty?")
        platform = self._platform(stage)
        layers = stage.tree.layers
        config, unused = await in_dockerfile_thread(
            lambda: (self._config(stage, platform), self._unused_args())
        )
        if unused:
            self.progress.warned(f"[Warning] One or more build-args {unused} were not consumed")
        blobs = [layer.blob for layer in layers if layer.blob]
        images, cache = self.machinery.images, self.machinery.cache
        if self.options.layer_pins is not None:
            digests = [*(layer.diff_id for layer in layers), *(blob.digest for blob in blobs)]
            await self.options.layer_pins.enter_async_context(images.staging.arrival(digests))
        manifest = b""
        if self.options.stores_image:
            manifest = await images.add_built(config, blobs, self.options.names)
        for warning in images.tagger.tag_warnings(self.options.names):
            self.progress.warned(warning)
        await in_build_thread(lambda _: cache.save())
        return BuiltImage(
            id=digest_of(config),
            manifest_digest=digest_of(manifest) if manifest else "",
            config=config,
            layers=tuple((layer.diff_id, layer.blob) for layer in layers),
        )

    def _platform(self, stage: BuiltStage) -> Platform:
        """As with BuildKit, the build's ``--platform`` overrides that of the last stage."""
        wanted, found = self.plan.platform, stage.platform
        if not self.options.platform:
            return found
        if (wanted.os, wanted.architecture) == (found.os, found.architecture):
            return wanted if wanted.variant else found
        self._warn(f"the image is labelled {wanted}, but its base image is for {found}", 0)
        return wanted

    def _unused_args(self) -> list[str]:
        named = {name for arg in self.dockerfile.global_args for name, _ in arg.names}
        known = {*named, *self.plan.global_args, *PROXIES, EPOCH, "BUILDKIT_INLINE_CACHE"}
        given = {name for name, value in self.options.args.items() if value is not None}
        return sorted(given - known - self._used_args)

    def _config(self, stage: BuiltStage, platform: Platform) -> bytes:
        settings = dict(_settings(stage))
        if self.options.labels:
            settings["Labels"] = {**(settings.get("Labels") or {}), **self.options.labels}
        check_entries(settings)
        history, steps = _flat(stage.done)
        epoch = self.epoch
        return image_config(
            stage.raw,
            settings=settings,
            history=history,
            diff_ids=[layer.diff_id for layer in stage.tree.layers],
            platform=platform,
            author=stage.author,
            created_at=self._moment(stage, settings, history) if epoch is None else float(epoch),
            steps=steps if epoch is None else (),
        )

    def _moment(
        self, stage: BuiltStage, settings: Mapping[str, Any], history: Sequence[HistoryEntry]
    ) -> float:
        """When this very image was first made: an unchanged build gives the same image once more."""
        cache = self.machinery.cache
        said = encoded([settings, [entry.created_by for entry in history], stage.author])
        key = key_of("image", stage.tree.key, *(one.diff_id for one in stage.tree.layers), said)
        key = namespaced(key, self.options)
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


def _settings(stage: BuiltStage) -> Mapping[str, Any]:
    return stage.config.settings if isinstance(stage.config, StageState) else stage.config


def _flat(done: _Done | None) -> tuple[list[HistoryEntry], list[Record]]:
    """The history and the steps of a stage and of those below it, the oldest first."""
    chain = []
    while done is not None:
        chain.append(done)
        done = done.below
    chain.reverse()
    history = [entry for one in chain for entry in one.history]
    return history, [step for one in chain for step in one.steps]


def _batch(
    evaluated: Iterator[Evaluated], now: Callable[[], float]
) -> tuple[list[Evaluated], bool]:
    """The next instructions, and whether more may follow."""
    until, batch = now() + BATCH_SECONDS, []
    for item in evaluated:
        batch.append(item)
        if len(batch) >= BATCH_STEPS or now() > until:
            return batch, True
    return batch, False


def _shown(text: str) -> str:
    """An instruction for display: of bounded length, and valid Unicode."""
    short = text if len(text) <= SHOWN_CHARACTERS_MAX else f"{text[:SHOWN_CHARACTERS_MAX]}…"
    return short.encode(errors="replace").decode()
