# Builds and tests the packages of a tag such as v0.4.0, and publishes them with the image.
name: release

on:
  push:
    tags: ['v[0-9]+.[0-9]+.[0-9]+']

permissions:
  contents: read

jobs:
  package:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The packages need the glibc of the system that builds them, or a newer one.
    container:
      image: rust:bookworm
      # packaging/test boots a system with systemd.
      options: --privileged --tmpfs /run
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # Debian's Python is too old, and that of actions/setup-python needs a newer glibc.
      - uses: mamba-org/setup-micromamba@v3
        id: python
        with:
          environment-name: python
          create-args: python=3.15 pip
          init-shell: none
      # Only Python, so that the environment's xz and openssl do not hide those of Debian.
      - name: Make that Python the default
        env:
          PYTHON_PREFIX: ${{ steps.python.outputs.environment-path }}
        run: ln -s "$PYTHON_PREFIX/bin/python3" /usr/local/bin/python3
      - name: Compare the tag with the version
        run: |
          grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml || {
            echo "Cargo.toml does not have the version of the tag $GITHUB_REF_NAME: correct one."
            exit 1
          }
      - name: Build
        run: |
          git config --global --add safe.directory "$PWD"
          make package
      - name: Install, upgrade and remove
        run: packaging/test
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: target/package
          if-no-files-found: error

  # A job of its own, so that the build scripts of dependencies never run with these rights.
  publish:
    needs: package
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: target/package
      - name: Publish the image
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
          docker build --tag "$image" --file packaging/Containerfile target/package
          docker run --rm "$image" --version
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker push "$image"
      - name: Publish the packages
        run: |
          changes="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md"
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes "Changes: $changes" \
            target/package/*
