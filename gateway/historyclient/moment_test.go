package historyclient_test

import (
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/historyclient"
)

func TestParseMoment(t *testing.T) {
	zone := time.FixedZone("there", 2*3600)
	now := time.Date(2026, 12, 1, 14, 5, 30, 0, zone)
	for text, want := range map[string]time.Time{
		"10 minutes ago": now.Add(-10 * time.Minute), "1 minute ago": now.Add(-time.Minute), "10m": now.Add(-10 * time.Minute),
		"1h30m ago": now.Add(-90 * time.Minute), "2d": now.Add(-48 * time.Hour), "3 weeks": now.Add(-21 * 24 * time.Hour),
		"14:05": time.Date(2026, 12, 1, 14, 5, 0, 0, zone), "14:06": time.Date(2026, 11, 30, 14, 6, 0, 0, zone),
		"13:00:01": time.Date(2026, 12, 1, 13, 0, 1, 0, zone), "2026-11-30": time.Date(2026, 11, 30, 0, 0, 0, 0, zone),
		"1 hour 30 minutes ago": now.Add(-90 * time.Minute), "1h 30m": now.Add(-90 * time.Minute), "1.5 hours ago": now.Add(-90 * time.Minute),
		"2026-12-01 12:05:00 UTC": time.Date(2026, 12, 1, 14, 5, 0, 0, zone), "2026-12-01T12:05Z": time.Date(2026, 12, 1, 14, 5, 0, 0, zone),
		"2026-12-01 13:05 +01:00": time.Date(2026, 12, 1, 14, 5, 0, 0, zone), "2026-12-01T13:05:00.5+0100": time.Date(2026, 12, 1, 14, 5, 0, 5e8, zone),
		"12:05 UTC": time.Date(2026, 12, 1, 14, 5, 0, 0, zone), "12:06Z": time.Date(2026, 11, 30, 14, 6, 0, 0, zone),
		"Tue Dec  1 12:05:00 UTC 2026": time.Date(2026, 12, 1, 14, 5, 0, 0, zone),
		"2026-12-01T12:05:00Z":         time.Date(2026, 12, 1, 14, 5, 0, 0, zone), " 2026-12-01 14:05 ": time.Date(2026, 12, 1, 14, 5, 0, 0, zone),
	} {
		m, err := historyclient.ParseMoment(text, now)
		require.NoError(t, err, text)
		require.Equal(t, want.UnixMilli(), m.GetTime(), text)
	}
	m, err := historyclient.ParseMoment("4711", now)
	require.NoError(t, err)
	require.EqualValues(t, 4711, m.GetRevision())
	m, err = historyclient.ParseMoment("now", now)
	require.NoError(t, err)
	require.Greater(t, m.GetTime(), now.UnixMilli())
	m, err = historyclient.ParseMoment("", now)
	require.NoError(t, err)
	require.Nil(t, m)
	for _, bad := range []string{"0", "14:05 +30:00", "-5", "ago", "yesterday", "-10m", "10 parsecs", "99999999999999999999d", "25:00", "1960-01-01", "2026-12-02", "2147483647 weeks", "Tue Dec  1 12:05:00 XYZ 2026", "12:05 XYZ", "1.2.3 hours", ". h", "hours"} {
		_, err := historyclient.ParseMoment(bad, now)
		require.Error(t, err, bad)
	}
}

func TestTypedAndPastedMoments(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	require.NoError(t, err)
	now := time.Date(2026, 12, 1, 15, 5, 0, 0, berlin)
	for ago, texts := range map[time.Duration][]string{
		time.Hour: {
			"2:05 PM", "2:05pm", "02:05:00 p.m.", "2:05\u202fPM", "Today at 14:05", "1 hr ago", "an hour ago", "60 Minutes Ago", "1H",
			"\ufeff“14:05”\r\n", "14:05 CET", "15:05 CEST", "15:05 UTC+2", "18:35 GMT+5:30", "2026-12-01t13:05:00z",
			"2026-12-01 13:05:00 +0000 UTC", "2026-12-01 14:05:00.000000001 +0100 CET m=+0.25", "2026-12-01 10:05:00 -0300 -03",
			"2026-12-01 13:05:00+00", "2026/12/01 14:05:00", "2026-12-01 14:05:00,000", "Tue, 01 Dec 2026 13:05:00 GMT",
			"Tue 2026-12-01 14:05:00 CET", "Tue Dec  1 02:05:00 PM CET 2026", "December 1, 2026 at 2:05 PM", "14:05 Dec 1 2026",
			"Tue Dec 01 2026 08:05:00 GMT-0500 (Eastern Standard Time)",
		},
		65 * time.Minute: {"2 PM", "1 hour and 5 mins ago"},
		3 * time.Hour:    {"12:05 PM"},
		15 * time.Hour:   {"12:05 AM"},
		25 * time.Hour:   {"yesterday 14:05", "Yesterday, 2:05 PM", "14:05 yesterday", "yesterday 13:05 UTC"},
	} {
		for _, text := range texts {
			m, err := historyclient.ParseMoment(text, now)
			require.NoError(t, err)
			require.Equal(t, ago, now.Sub(time.UnixMilli(m.GetTime())), text)
		}
	}
	for text, cause := range map[string]string{
		"yesterday": "add a time of day", "01/02/2026 14:05": "order of day and month", "1.2.2026": "order of day and month",
		"14:05 CST": "not the local time zone", "10M": "may mean months", "a month ago": "vary in length",
		"today 16:00": "in the future", "14:05 PM": "is not a time", `""`: "is not a time", "10'": "is not a time",
	} {
		_, err := historyclient.ParseMoment(text, now)
		require.ErrorContains(t, err, cause, text)
	}
	require.True(t, historyclient.IsNow(" Now"))
}

func TestMilliseconds(t *testing.T) {
	m, err := historyclient.ParseMoment("500 ms ago", time.UnixMilli(1e12))
	require.NoError(t, err)
	require.Equal(t, int64(1e12-500), m.GetTime())
}

// A local time means the last time that the clock showed it, even if daylight saving time repeats or skips that time.
func TestDaylightSavingTime(t *testing.T) {
	const step = 30 * time.Minute
	for _, name := range []string{"Europe/Berlin", "America/New_York", "America/Santiago", "Australia/Lord_Howe"} {
		zone, err := time.LoadLocation(name)
		require.NoError(t, err)
		start, end := time.Date(2025, 7, 1, 0, 0, 0, 0, zone).ZoneBounds()
		for _, shift := range []time.Time{start, end} {
			for now := shift.Add(-4 * step); now.Before(shift.Add(4 * step)); now = now.Add(step) {
				seen := map[string]bool{}
				for at := now; now.Sub(at) < 26*time.Hour; at = at.Add(-step) {
					for _, text := range []string{at.Format("15:04"), at.Format("2006-01-02 15:04")} {
						if seen[text] {
							continue
						}
						seen[text] = true
						m, err := historyclient.ParseMoment(text, now)
						require.NoError(t, err, "at %s", now)
						require.Equal(t, at.UnixMilli(), m.GetTime(), "%s at %s", text, now)
					}
				}
			}
		}
	}
}

func FuzzParseMoment(f *testing.F) {
	for _, s := range []string{"10 minutes ago", "14:05", "2026-12-01T14:05:00Z", "7", "now", "1h2m", "yesterday 2:05 PM", "2026-12-01 13:05:00 +0000 UTC"} {
		f.Add(s)
	}
	now := time.Date(2026, 12, 1, 14, 5, 30, 0, time.UTC)
	f.Fuzz(func(t *testing.T, text string) {
		m, err := historyclient.ParseMoment(text, now)
		if err != nil || m == nil {
			return
		}
		require.True(t, m.GetRevision() > 0 || (m.GetTime() >= 0 && (m.GetTime() <= now.UnixMilli() || m.GetTime() == 1<<52)), "%v", m)
	})
}

func TestRevisionCopiedFromPage(t *testing.T) {
	for text, want := range map[string]int64{"2\u202f195": 2195, " 1 002 195 ": 1002195, "revision 2\u00a0195": 2195, "Revision 7": 7} {
		m, err := historyclient.ParseMoment(text, time.UnixMilli(1e12))
		require.NoError(t, err, text)
		require.Equal(t, want, m.GetRevision(), text)
	}
	for _, bad := range []string{"2 19", "2195 2200", "revision"} {
		_, err := historyclient.ParseMoment(bad, time.UnixMilli(1e12))
		require.Error(t, err, bad)
	}
}
