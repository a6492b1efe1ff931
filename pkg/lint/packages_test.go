package lint

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestPackagesAreDescribed checks that each package has a row in docs/architecture.md.
func TestPackagesAreDescribed(t *testing.T) {
	page, err := os.ReadFile(filepath.Join(root, "docs/architecture.md"))
	require.NoError(t, err)
	for _, p := range list(t) {
		dir := strings.TrimPrefix(p.ImportPath, module+"/")
		// benchmarks/ and gateway/conformance/ list their packages in their own tables. storage/ itself has no code.
		if within(dir, []string{"benchmarks", "gateway/conformance"}) || dir == "storage" {
			continue
		}
		if !strings.Contains(string(page), "`"+dir+"`") {
			t.Errorf("docs/architecture.md does not list %s", dir)
		}
	}
}
