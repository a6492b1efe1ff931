package backupcmd

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/backup"
)

// An intact backup in a newer format must not be reported as damaged, because the user would then be advised
// to remove the backup.
func TestVerifyStopsAtNewerFormat(t *testing.T) {
	var out strings.Builder
	cmd := &cobra.Command{}
	cmd.SetOut(&out)
	cmd.SetContext(t.Context())
	c := &backup.Catalog{IDs: []string{"a"}, Damaged: map[string]error{"a": backup.ErrNeedsUpgrade}}
	require.ErrorIs(t, verifyBackups(cmd, nil, c, nil, t.TempDir()), backup.ErrNeedsUpgrade)
	require.Empty(t, out.String())
}
