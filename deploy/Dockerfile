# Two ways to the same image, a few files on an empty base:
#   docker build -f deploy/Dockerfile -t highwater .                        # from source, with Docker and BuildKit
#   cargo build --release && deploy/image-root.sh target/release/highwater target/image \
#     && docker build -f deploy/Dockerfile -t highwater --target prebuilt target/image    # from a binary, offline
# The binary in the image is stripped. This writes its symbols to target/highwater.debug, as image-root.sh does above:
#   docker build -f deploy/Dockerfile --target symbols --output target .
# The health check has many retries and no start period, because Docker checks only every 5 s during that period.

ARG RUST_IMAGE=rust:1.100-slim-bookworm

# First, so that builders which go through the stages in order need no registry for it.
FROM scratch AS prebuilt
COPY --chown=65532:0 . /
USER 65532:65532
ENV PATH=/:/bin:/opt/kafka/bin HIGHWATER_CONTAINER=true HIGHWATER_CONTROLLER_DATA_DIR=/data/controller HIGHWATER_BROKER_DATA_DIRS=/data/broker
VOLUME /data
EXPOSE 9092 8092
HEALTHCHECK --interval=2s --timeout=15s --retries=30 CMD ["/highwater", "health"]
ENTRYPOINT ["/highwater"]
CMD ["server", "--dev"]

FROM ${RUST_IMAGE} AS build
# Compose passes this on, so that a build never replaces an image that the user has asked to run.
ARG HIGHWATER_IMAGE=""
COPY . /src
# The Cargo profile. `quick` compiles sooner, and runs slower.
ARG PROFILE=release
RUN --mount=type=cache,id=highwater,target=/cache,sharing=locked sh /src/deploy/image-build.sh "$PROFILE"

FROM scratch AS symbols
COPY --from=build /highwater.debug /

FROM scratch
COPY --from=build --chown=65532:0 /image /
USER 65532:65532
ENV PATH=/:/bin:/opt/kafka/bin HIGHWATER_CONTAINER=true HIGHWATER_CONTROLLER_DATA_DIR=/data/controller HIGHWATER_BROKER_DATA_DIRS=/data/broker
VOLUME /data
EXPOSE 9092 8092
HEALTHCHECK --interval=2s --timeout=15s --retries=30 CMD ["/highwater", "health"]
ENTRYPOINT ["/highwater"]
CMD ["server", "--dev"]
