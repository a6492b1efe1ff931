package manifests

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/moby/buildkit/frontend/dockerfile/instructions"
	"github.com/moby/buildkit/frontend/dockerfile/parser"
)

// checkContainerfile parses the file as BuildKit does, and checks its documented properties.
func checkContainerfile(t *testing.T, content string) error {
	t.Helper()
	parsed, err := parser.Parse(strings.NewReader(content))
	if err != nil {
		return err
	}
	stages, _, err := instructions.Parse(parsed.AST, nil)
	if err != nil {
		return err
	}
	if len(stages) != 3 {
		return fmt.Errorf("there are %d stages", len(stages))
	}
	build := stages[0]
	likeEtcd := stages[1]
	last := stages[2]
	if likeEtcd.BaseName != last.BaseName || fmt.Sprint(likeEtcd.Commands[0]) != fmt.Sprint(last.Commands[0]) {
		return errors.New("the two images have different programs")
	}

	// The build stage must use the Go version of go.mod. Both stages must use the same Debian release, because the
	// program links to the C library.
	toolchain := regexp.MustCompile(`/golang:(\d+\.\d+)\.\d+-bookworm$`).FindStringSubmatch(build.BaseName)
	wanted := regexp.MustCompile(`(?m)^go (\d+\.\d+)`).FindStringSubmatch(read(t, "../../go.mod"))
	if toolchain == nil || toolchain[1] != wanted[1] {
		return fmt.Errorf("%s is not Go %s, pinned, on Debian 12", build.BaseName, wanted[1])
	}
	if !strings.HasSuffix(last.BaseName, "-debian12:nonroot") {
		return fmt.Errorf("%s is not a nonroot image of Debian 12", last.BaseName)
	}

	user := ""
	for _, c := range last.Commands {
		switch c := c.(type) {
		case *instructions.CopyCommand:
			if c.From != build.Name {
				return fmt.Errorf("there is no stage %q", c.From)
			}
		case *instructions.UserCommand:
			user = c.User
		case *instructions.RunCommand:
			return errors.New("RUN needs a shell, which the image does not have")
		case *instructions.EntrypointCommand:
			if c.PrependShell || len(c.CmdLine) != 1 || c.CmdLine[0] != "/usr/local/bin/pebbledash" {
				return fmt.Errorf("the entry point is %q", c.CmdLine)
			}
		case *instructions.CmdCommand:
			if c.PrependShell {
				return errors.New("there is no shell for CMD")
			}
			if err := parseFlags(c.CmdLine); err != nil {
				return err
			}
			for _, flag := range c.CmdLine {
				if strings.HasPrefix(flag, "--listen-") {
					return fmt.Errorf("%s: the image must leave this flag to its user", flag)
				}
			}
		}
	}
	if !regexp.MustCompile(`^[1-9]\d*:[1-9]\d*$`).MatchString(user) {
		return fmt.Errorf("the user is %q", user)
	}
	return nil
}
