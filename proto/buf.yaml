# `just proto` lints the files in this directory.
version: v2
lint:
  use: [STANDARD]
  except:
    # Services are named for what they serve, as in `Records` and `Admin`.
    - SERVICE_SUFFIX
    # Calls that differ only in how they are streamed or forwarded share their messages, as Publish and PublishStream do.
    - RPC_REQUEST_RESPONSE_UNIQUE
    - RPC_REQUEST_STANDARD_NAME
    - RPC_RESPONSE_STANDARD_NAME
  ignore:
    # A subset of OpenTelemetry's files, with their names.
    - opentelemetry
  ignore_only:
    # The zero values of enums in these files are meaningful defaults, such as OFFSET_RESET_EARLIEST.
    ENUM_ZERO_VALUE_SUFFIX:
      - highwater/internal/v1/controller.proto
      - highwater/v1/backup.proto
      - highwater/v1/common.proto
      - highwater/v1/records.proto
breaking:
  # The strictest category: code that was generated from an earlier release still compiles.
  use: [FILE]
  ignore:
    - opentelemetry
    # Calls between nodes must only work with the previous release, which `just upgrade` checks.
    - highwater/internal
