"""Runs one build for a client with a BuildKit session: gathers its contexts, builds, and exports the result."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import replace
from typing import Final

from common.errors import InvalidInputError, SwarmdError
from worker.api.buildkit.client_context import ClientContext
from worker.api.buildkit.errors import failure
from worker.api.buildkit.export import export_files
from worker.api.buildkit.options import FrontendOptions
from worker.api.buildkit.session import Session
from worker.api.buildkit.status import BuildStatus
from worker.build.context.contexts import Contexts
from worker.build.context.files import Prepared
from worker.build.interfaces import Builder, BuildOptions, BuiltImage, Context

_UPLOADED: Final = "http://buildkit-session/"


class SessionBuilder:
    """The part of a build that ``Control/Solve`` and ``POST /build?version=2`` have in common."""

    def __init__(self, builder: Builder, contexts: Contexts) -> None:
        self._builder, self._contexts = builder, contexts

    async def build(
        self,
        options: FrontendOptions,
        session: Session,
        status: BuildStatus,
        upload: AsyncIterator[bytes] | None = None,
    ) -> BuiltImage:
        """``upload`` is the context as an archive, if it does not come through the session.

        Raises:
            GRPCError: the build failed; with the place in the Dockerfile.
            SwarmdError: a context cannot be read, or an output cannot be written.
        """
        for warning in options.warnings:
            status.warned(warning)
        async with AsyncExitStack() as stack:
            context, build = await self._files(stack, session, options, status, upload)
            policy = f"{build.dockerfile}.rego"
            if await context.read(policy) if options.remote else options.asks_for_policy:
                status.warned("build policies are not supported: the policy was not checked")
            try:
                built = await self._builder.build(build, context, session, status)
            except SwarmdError as error:
                given = build.dockerfile_text
                text = await context.read(build.dockerfile) if given is None else given.encode()
                raise failure(error, filename=build.dockerfile, text=text or b"") from error
        for output in options.files:
            await export_files(output, self._builder.files(built), session, status)
        return built

    async def _files(
        self,
        stack: AsyncExitStack,
        session: Session,
        options: FrontendOptions,
        status: BuildStatus,
        upload: AsyncIterator[bytes] | None,
    ) -> tuple[Context, BuildOptions]:
        """The build's files, and its options with the Dockerfile's name or text and the named contexts."""

        async def of_client(directory: str, dockerfiles: str = "") -> ClientContext:
            tree = await stack.enter_async_context(self._contexts.synced())
            return ClientContext(session, directory, dockerfiles, tree, status)

        named: dict[str, Context | str] = dict(options.build.contexts)
        for name, directory in options.directories.items():
            named[name] = await of_client(directory)
        for name, address in options.repositories.items():
            named[name] = (
                await stack.enter_async_context(self._contexts.remote(address, ""))
            ).files
        build = replace(options.build, contexts=named)
        if not options.remote:
            return await of_client(options.directory, options.dockerfiles), build
        if options.remote.startswith(_UPLOADED):
            upload = session.upload(options.remote.removeprefix(_UPLOADED))
        own_name = "" if options.dockerfiles else build.dockerfile
        found: Prepared = await stack.enter_async_context(
            self._contexts.remote(options.remote, own_name)
            if upload is None
            else self._contexts.sent(upload, own_name)
        )
        if not options.dockerfiles:
            return found.files, replace(
                build, dockerfile=found.dockerfile, dockerfile_text=found.text
            )
        text = (await session.read(options.dockerfiles, [build.dockerfile])).get(build.dockerfile)
        if text is None:
            raise InvalidInputError(f"Cannot locate specified Dockerfile: {build.dockerfile}")
        return found.files, replace(build, dockerfile_text=text.decode("utf-8", "replace"))
