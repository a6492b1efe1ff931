package app

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A moment such as "10 minutes ago" moves with the clock. So "history apply" names the moment's revision whenever the
// user may run the command again.
func TestApplyNamesRevision(t *testing.T) {
	const (
		object   = `{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"c","namespace":"shop"},"data":{"k":%q}}`
		resume   = "note: to repeat this undo, or to resume it after an interruption, use --at=2\n"
		revert   = "note: to revert this undo and get the unwanted changes back, use --at=3\n"
		declined = "nothing was changed; to apply the plan, run the command again with --at=2, and confirm it or add --yes"
	)
	_, addr := startSingle(t)
	client := connect(t, nil, "http://"+addr)
	for _, value := range []string{"good", "bad"} { // revisions 2 and 3
		_, err := client.Put(t.Context(), "/registry/configmaps/shop/c", fmt.Sprintf(object, value))
		require.NoError(t, err)
	}
	for name, tc := range map[string]struct {
		args, wantErr string
		wantWrites    int
	}{
		"confirmed": {args: "cm/c --yes", wantWrites: 1},
		"dry run":   {args: "cm/c --dry-run"},
		"declined":  {args: "cm/c", wantErr: declined},
		"refused":   {args: "cm/other --yes", wantErr: "1 of the objects cannot be restored"},
	} {
		t.Run(name, func(t *testing.T) {
			stderr, err := os.Create(filepath.Join(t.TempDir(), "stderr"))
			require.NoError(t, err)
			defer stderr.Close()
			printed := func() string {
				text, err := os.ReadFile(stderr.Name())
				assert.NoError(t, err)
				return string(text)
			}
			writes := 0
			api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Content-Type", "application/json")
				if r.Method == http.MethodGet {
					fmt.Fprintf(w, object, "bad")
					return
				}
				if !r.URL.Query().Has("dryRun") {
					writes++
					assert.Equal(t, resume+revert, printed(), "the notes must precede the first write")
				}
				fmt.Fprintf(w, object, "good")
			}))
			defer api.Close()
			kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
			require.NoError(t, os.WriteFile(kubeconfig, fmt.Appendf(nil, `{current-context: c,
contexts: [{name: c, context: {cluster: c}}], clusters: [{name: c, cluster: {server: %q}}]}`, api.URL), 0o600))

			cmd := newHistoryApply(nil)
			cmd.SilenceErrors, cmd.SilenceUsage = true, true
			cmd.SetArgs(append(words(tc.args), "-n", "shop", "--at=2", "--endpoints=http://"+addr, "--kubeconfig="+kubeconfig))
			cmd.SetIn(strings.NewReader("n\n"))
			cmd.SetOut(io.Discard)
			cmd.SetErr(stderr)
			err = cmd.ExecuteContext(t.Context())
			api.Close() // Wait for the handlers.
			require.Contains(t, printed(), resume)
			require.Equal(t, tc.wantWrites, writes)
			if tc.wantErr == "" {
				require.NoError(t, err)
			} else {
				require.ErrorContains(t, err, tc.wantErr)
			}
		})
	}
}
