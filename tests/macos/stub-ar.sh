#!/bin/sh
# Replaces `ar` in check.sh, and creates an empty library. It is called as `ar FLAGS LIBRARY [OBJECT...]`.
printf '!<arch>\n' >"$2"
