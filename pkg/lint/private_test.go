package lint

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestPrivateBehaviour checks that the list in docs/architecture.md is for the versions in go.mod, and that its files and
// tests exist.
func TestPrivateBehaviour(t *testing.T) {
	page, err := os.ReadFile(filepath.Join(root, "docs/architecture.md"))
	require.NoError(t, err)
	_, list, _ := strings.Cut(string(page), "\n## Private behaviour")
	versions := regexp.MustCompile(`Pebble (v\S+) and Go (\S+)`).FindStringSubmatch(list)
	require.NotNil(t, versions)
	mod, err := os.ReadFile(filepath.Join(root, "go.mod"))
	require.NoError(t, err)
	if !strings.Contains(string(mod), "/pebble/v2 "+versions[1]+"\n") || !strings.Contains(string(mod), "\ngo "+versions[2]+".") {
		t.Errorf("docs/architecture.md lists private behaviour of %s: check each row with the versions in go.mod", versions[0])
	}
	makefile, err := os.ReadFile(filepath.Join(root, "Makefile"))
	require.NoError(t, err)
	toolchain := regexp.MustCompile(`TOOLCHAIN \?= go(\d+\.\d+)`).FindSubmatch(makefile)
	require.NotNil(t, toolchain)
	require.Equal(t, versions[2], string(toolchain[1]), "check each row with the toolchain of the packages")
	tests, _ := sources(t)
	for _, name := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(list, -1) {
		if _, err := os.Stat(filepath.Join(root, name[1])); err != nil && !strings.Contains(tests, "func "+name[1]+"(") {
			t.Errorf("there is no file or test %s", name[1])
		}
	}
}
