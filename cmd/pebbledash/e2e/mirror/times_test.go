package mirror

import (
	"context"
	"fmt"
	"net/url"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/pkg/testing/server/subprocess"
	"github.com/pebbledash/pebbledash/storage/member"
)

const (
	settingsKey  = "/registry/configmaps/shop/settings"
	unseenAnswer = "not in step with its source at that time"
)

// nextMillisecond returns a time that is later than all before the call, and earlier than all after it.
func nextMillisecond() time.Time {
	at := clock.Real{}.Now().Truncate(time.Millisecond).Add(time.Millisecond)
	<-clock.Real{}.After(time.Until(at.Add(time.Millisecond)))
	return at
}

func timeText(at time.Time) string { return at.UTC().Format(time.RFC3339Nano) }

// seenMoment returns a time at which the mirror was in step, and had all that the source has now.
func (m *mirror) seenMoment(s *source) time.Time {
	m.t.Helper()
	m.awaitInStep(s)
	var at time.Time
	// A busy machine can keep the mirror from seeing a time.
	await(m.t, "a time that the mirror has seen", func(context.Context) error {
		at = nextMillisecond()
		return errorOf(m.try("history", "versions", settingsKey, "--to="+timeText(at)))
	})
	return at
}

// requireSettings checks the config map's text at a time.
func (m *mirror) requireSettings(at time.Time, text string) {
	m.t.Helper()
	require.Contains(m.t, m.run("history", "manifests", "-n", "shop", "--at="+timeText(at)), "text: "+text)
}

// requireUnseen checks that each way to the history refuses a time, and names the nearest revisions.
func (m *mirror) requireUnseen(at time.Time, nearest ...int64) {
	m.t.Helper()
	want := unseenAnswer
	for _, revision := range nearest {
		want += fmt.Sprintf(`.* revision %d \(`, revision)
	}
	for _, command := range [][2]string{{"manifests", "--at="}, {"diff", "--from="}, {"changes", "--from="}, {"versions", "--to="}} {
		out, err := m.try("history", command[0], settingsKey, command[1]+timeText(at))
		require.Error(m.t, err, out)
		require.Regexp(m.t, want, out, command)
	}
	for _, path := range []string{
		"/console/object?key=" + settingsKey + "&at=" + timeText(at),
		"/apis/pebbledash.github.io/v1alpha1/namespaces/shop/objectversions?fieldSelector=" + url.QueryEscape("to="+timeText(at)),
	} {
		page, err := server.Fetch(m.t.Context(), nil, m.consoleURL+path)
		require.Error(m.t, err, page)
		require.Regexp(m.t, want, page+err.Error(), path)
	}
}

// TestTimesThatWereNotSeen asks for times before the first copy, in an absence, and after the source's death.
func TestTimesThatWereNotSeen(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{})
	s.put(settingsKey, configMap("settings", "v0"))
	beforeCopy := nextMillisecond()
	m := startMirror(s)
	m.seenMoment(s)
	out, err := m.try("history", "manifests", "-n", "shop", "--at="+timeText(beforeCopy))
	require.Error(t, err, out)
	require.Contains(t, out, "the first known moment is revision")
	require.Contains(t, m.run("history", "changes", "-n", "shop"), "history begins at revision", "a period may begin before the copy")

	first := s.put(settingsKey, configMap("settings", "v1"))
	seenFirst := m.seenMoment(s)
	m.stop()
	idle := nextMillisecond()
	m.start()
	m.seenMoment(s)
	m.requireSettings(idle, "v1")

	m.kill()
	second := s.put(settingsKey, configMap("settings", "v2"))
	away := nextMillisecond()
	m.start()
	seenSecond := m.seenMoment(s)
	require.Regexp(t, fmt.Sprintf(`(?m)^- +%d `, second), m.run("history", "versions", settingsKey), "its time is unknown")

	s.kill(s.members...)
	m.awaitState(waiting)
	dead := nextMillisecond()
	check := func() {
		t.Helper()
		m.requireSettings(seenFirst, "v1")
		m.requireUnseen(away, first, second)
		m.requireSettings(seenSecond, "v2")
		m.requireUnseen(dead, second)
	}
	check()
	require.Contains(t, m.run("history", "diff", "-n", "shop", "--from="+timeText(seenFirst)), "v2", "an undo compares with the present")

	m.stop()
	m.start()
	m.awaitState(waiting)
	check()

	m.promoteAfterLoss()
	check()
	m.requireSettings(nextMillisecond(), "v2")
}

// promoteAfterLoss promotes a mirror whose source is dead.
func (m *mirror) promoteAfterLoss() {
	m.t.Helper()
	m.run("mirror", "promote", "--yes", "--source-lost")
	m.awaitState(promoted)
}

// awaitProbe waits until a probe succeeds, or else until it fails with the given text.
func awaitProbe(t *testing.T, url, failure string) {
	t.Helper()
	await(t, url+" "+failure, func(ctx context.Context) error {
		page, err := server.Fetch(ctx, nil, url)
		if failure == "" {
			return err
		}
		if err == nil || !regexp.MustCompile(failure).MatchString(page+err.Error()) {
			return fmt.Errorf("the answer is %q, %w", page, err)
		}
		return nil
	})
}

// TestBackupsOfCutOffMirror checks that nothing that is made from a mirror passes for newer than it.
func TestBackupsOfCutOffMirror(t *testing.T) {
	begin(t)
	s := startSource(t, sourceConfig{})
	old := s.put(settingsKey, configMap("settings", "old"))
	m := startMirror(s)
	m.awaitInStep(s)
	repository := "--repository=" + filepath.Join(t.TempDir(), "followed")
	followerURL := freeURL(t, "http")
	cmd := exec.Command(target.Path, "backup", "follow", repository, "--endpoints="+m.clientURL, "--interval=1s", "--rehearse-every=0",
		"--allow-unencrypted", "--listen-metrics="+followerURL[len("http://"):])
	follower, err := subprocess.Start("the follower", cmd, filepath.Join(t.ArtifactDir(), "follower.log"))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, follower.Kill()) })
	restore := func(at time.Time) (string, error) {
		return try(t, target.Path, "backup", "restore", repository, "-n", "shop", "--at="+timeText(at))
	}
	// restorable waits for a time that the repository has, and checks the text then.
	restorable := func(text string) (at time.Time) {
		awaitProbe(t, followerURL+"/readyz", "")
		await(t, "a time that can be restored", func(context.Context) error {
			at = m.seenMoment(s)
			m.run("backup", "create", repository)
			out, err := restore(at)
			if err == nil {
				require.Contains(t, out, "text: "+text)
			}
			return err
		})
		return at
	}
	before := restorable("old")
	require.Contains(t, m.run("backup", "verify", repository, "--against-cluster"), ": ok")
	awaitProbe(t, m.metricsURL+"/readyz", "")

	s.cut(false)
	m.awaitState(waiting)
	written := s.put(settingsKey, configMap("settings", "new"))
	cutOff := nextMillisecond()
	awaitProbe(t, followerURL+"/readyz", "last in step with its source")
	awaitProbe(t, m.metricsURL+"/readyz", "mirror_in_step failed")
	awaitProbe(t, m.metricsURL+"/readyz?exclude=mirror_in_step", "")
	awaitProbe(t, m.metricsURL+"/livez", "")
	lag, err := (&mirror{metricsURL: followerURL}).metric(t.Context(), "pebbledash_backup_lag_seconds")
	require.NoError(t, err)
	require.Greater(t, lag, member.MaxSightingAge.Seconds())
	_, err = m.try("backup", "verify", repository, "--against-cluster")
	require.ErrorContains(t, err, "last in step with its source")
	for _, kind := range []string{"--full=false", "--full"} {
		require.Contains(t, m.run("backup", "create", repository, kind), "last in step with its source")
		_, err = restore(cutOff)
		require.ErrorContains(t, err, fmt.Sprintf("the nearest earlier moment is revision %d ", old))
	}

	s.heal()
	restorable("new")
	_, err = restore(cutOff)
	require.Error(t, err)
	require.Regexp(t, fmt.Sprintf(`revision %d \(.* revision %d \(`, old, written), err.Error())
	out, err := restore(before)
	require.NoError(t, err)
	require.Contains(t, out, "text: old")
}
