# Publishes a tag. CONTRIBUTING.md names the variables and the secret that it needs.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
concurrency: release-${{ github.ref }}
jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    permissions:
      contents: write
    env:
      REGISTRY: ${{ vars.REGISTRY }}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The version depends on the tags.
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true
          cache: false # A release uses nothing that another run has compiled.
      - name: Check the tag
        run: |
          : "${REGISTRY:?set this variable of the repository; see CONTRIBUTING.md}"
          if [[ $(make version) != "$GITHUB_REF_NAME" ]]; then
            echo "The source does not name $GITHUB_REF_NAME as its release; see CONTRIBUTING.md." >&2
            exit 1
          fi
      - name: Install the cross compiler
        run: |
          sudo apt-get update -q
          sudo apt-get install -q -y --no-install-recommends gcc-aarch64-linux-gnu libc6-dev-arm64-cross
      - run: make vulncheck dist
      - name: Log in
        env:
          LOGIN: ${{ vars.REGISTRY_USER || github.actor }}
          TOKEN: ${{ secrets.REGISTRY_TOKEN }}
        run: docker login --username="$LOGIN" --password-stdin "${REGISTRY%%/*}" <<<"${TOKEN:?set the secret REGISTRY_TOKEN}"
      - name: Push the images and the chart
        run: make publish
      - name: Publish the packages
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sed -En "/^## $GITHUB_REF_NAME( |\$)/,/^## /{/^## /!p}" CHANGELOG.md >"$RUNNER_TEMP/notes.md"
          [[ $GITHUB_REF_NAME == *-* ]] && prerelease=true || prerelease=false
          gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --prerelease="$prerelease" --notes-file="$RUNNER_TEMP/notes.md"
