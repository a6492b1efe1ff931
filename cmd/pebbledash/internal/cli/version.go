package cli

import (
	"cmp"
	"fmt"
	"io"
	"regexp"
	"runtime"
	"runtime/debug"

	"github.com/spf13/cobra"
	etcdversion "go.etcd.io/etcd/api/v3/version"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
)

// release names the newest release. manifests/packages/version.sh reads it, and a test compares the chart and the
// manifests with it.
const release = "v0.5.0"

// unreleased is the version of a build that is not a release, unless the Makefile has given it a more exact one.
const unreleased = release + "+dev"

// The linker sets these variables (see the Makefile). They are never written at run time.
var (
	version = ""
	gitSHA  = ""
)

// Version returns Pebbledash's version and Git commit. If the linker did not set them, they come from Go's build
// information.
func Version() (ver, commit string) {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		info = &debug.BuildInfo{}
	}
	ver, commit = versionFromBuildInfo(info)
	return cmp.Or(version, ver), cmp.Or(gitSHA, commit)
}

// pseudoVersion matches the version that Go gives to an untagged commit.
var pseudoVersion = regexp.MustCompile(`\d{14}-([0-9a-f]{12})(\+dirty)?$`)

func versionFromBuildInfo(info *debug.BuildInfo) (ver, commit string) {
	ver = unreleased
	commit = "Not provided"
	if match := pseudoVersion.FindStringSubmatch(info.Main.Version); match != nil {
		commit = match[1]
	} else if v := info.Main.Version; v != "" && v != "(devel)" {
		ver = v
	}
	for _, s := range info.Settings {
		if s.Key == "vcs.revision" {
			commit = s.Value
		}
	}
	return ver, commit
}

func newVersionCommand() *cobra.Command {
	cmd := subcommand.New("version", "Print the version, as --version does")
	cmd.Args = subcommand.NoArguments
	cmd.RunE = func(cmd *cobra.Command, _ []string) error { return printVersion(cmd.OutOrStdout()) }
	return cmd
}

// printVersion prints the compatible etcd version, details of the build, and Pebbledash's own version.
func printVersion(w io.Writer) error {
	ver, commit := Version()
	// The first four lines must keep etcd's format, because programs parse them.
	_, err := fmt.Fprintf(w, `etcd Version: %s
Git SHA: %s
Go Version: %s
Go OS/Arch: %s/%s
Pebbledash Version: %s
`, etcdversion.Version, commit, runtime.Version(), runtime.GOOS, runtime.GOARCH, ver)
	return err
}
