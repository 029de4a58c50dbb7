# Two ways to the same image, a few files on an empty base:
#   docker build -f deploy/Dockerfile -t highwater .                        # from source, with nothing but Docker
#   cargo build --release -p highwater-cli && deploy/image-root.sh target/release/highwater target/image \
#     && docker build -f deploy/Dockerfile -t highwater --target prebuilt target/image    # from a binary, offline
# The binary in the image is stripped. This writes its symbols to target/highwater.debug, as image-root.sh does above:
#   docker build -f deploy/Dockerfile --target symbols --output target .

# First, so that builders which go through the stages in order need no registry for it.
FROM scratch AS prebuilt
COPY --chown=65532:65532 . /
USER 65532:65532
ENV PATH=/ HIGHWATER_CONTROLLER_DATA_DIR=/data/controller HIGHWATER_BROKER_DATA_DIRS=/data/broker
VOLUME /data
ENTRYPOINT ["/highwater"]
CMD ["server"]

FROM rust:1.95-slim-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --release -p highwater-cli --locked && deploy/image-root.sh target/release/highwater /image

FROM scratch AS symbols
COPY --from=build /highwater.debug /

FROM scratch
COPY --from=build --chown=65532:65532 /image /
USER 65532:65532
ENV PATH=/ HIGHWATER_CONTROLLER_DATA_DIR=/data/controller HIGHWATER_BROKER_DATA_DIRS=/data/broker
VOLUME /data
ENTRYPOINT ["/highwater"]
CMD ["server"]
