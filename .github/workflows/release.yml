name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

jobs:
  check:
    uses: ./.github/workflows/check.yml

  build:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    # buildah needs namespaces of its own.
    container:
      image: rust:1.100.1-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Check that the tag is the version
        run: grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/release
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: target/publish
          if-no-files-found: error

  # Only this job may write, and it runs no code of ours or of a dependency.
  publish:
    needs: [check, build]
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: publish
      - name: Publish the files with this version's part of the changelog
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk -v version="${GITHUB_REF_NAME#v}" '$1 == "##" { own = $2 == version; next } own' CHANGELOG.md >notes.md
          # The release page has only this section, so a link to another one, such as a security notice, needs a full URL.
          files=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME
          sed -i -e 's|](#|](CHANGELOG.md#|g' -e "s|](\([^):]*\))|]($files/\1)|g" notes.md
          gh release create "$GITHUB_REF_NAME" publish/* --verify-tag --title "metawatch ${GITHUB_REF_NAME#v}" --notes-file notes.md
