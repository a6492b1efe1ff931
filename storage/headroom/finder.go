package headroom

import (
	"cmp"
	"time"
)

const (
	// A write is slow if it takes minSlowTime longer than slowFactor of the quickest recent syncs.
	minSlowTime = 10 * time.Millisecond
	slowFactor  = 2
	// quickestMemory is the least time for which the quickest sync is remembered.
	quickestMemory = 30 * time.Second
	// Slow writes belong to one queue if at most maxQueueGap lies between them. A throttled disk stops every 100 ms, and
	// may skip a stop.
	maxQueueGap = 250 * time.Millisecond
	// The disk is full if a queue has lasted for minFullTime and minFullWrites, and writes were slow for minFullShare of it.
	minFullTime   = 900 * time.Millisecond
	minFullWrites = 4
	minFullShare  = 0.3
	// The processors are the bottleneck if the threads that run Go code wait for them all the time.
	maxProcessorShare = 1
)

// work is an amount of writes, or their rate.
type work struct{ bytes, operations float64 }

func (w *work) add(other work) {
	w.bytes += other.bytes
	w.operations += other.operations
}

// finder tells from the durations of writes when a disk has a queue, and what it takes while it is full.
type finder struct {
	// processorWait is Config.ProcessorWait.
	processorWait func() time.Duration
	// quickest is the shortest sync since quickestSince, and earlierQuickest that of the period before.
	quickest, earlierQuickest time.Duration
	quickestSince             time.Time
	queue                     queue
}

// queue describes a series of slow writes. It begins at the end of the first one: the disk's credit is then used up, and
// a throttled disk begins a new period.
type queue struct {
	began, ended time.Time
	// done is the work that has ended since began.
	done work
	// numSlow counts the slow writes that followed one another.
	numSlow int
	// slowTime is the time in which any write was slow, and longest the longest stretch that one write has added.
	slowTime, longest time.Duration
	// slowBytes counts the bytes of the slow writes.
	slowBytes float64
	// processorWait is the finder's reading at the first of the numSlow writes, which has ended at firstEnded.
	processorWait time.Duration
	firstEnded    time.Time
}

// A reading holds the rates of the writes during a queue. It is zero until the queue has lasted long enough.
type reading struct {
	rate   work
	isFull bool
	// slowBytesPerSecond is the speed of the slow writes alone.
	slowBytesPerSecond float64
}

// noteSync learns how long a sync takes without a queue.
func (f *finder) noteSync(took time.Duration, now time.Time) {
	if now.Sub(f.quickestSince) > quickestMemory {
		f.earlierQuickest = cmp.Or(f.quickest, took)
		f.quickest = took
		f.quickestSince = now
	}
	f.quickest = min(f.quickest, took)
}

func (f *finder) isSlow(took time.Duration) bool {
	return took >= minSlowTime+slowFactor*min(f.quickest, f.earlierQuickest)
}

// noteWrite takes a finished write.
func (f *finder) noteWrite(w work, began, ended time.Time) (hasQueue bool, r reading) {
	q := &f.queue
	q.done.add(w)
	if !f.isSlow(ended.Sub(began)) || !ended.After(q.ended) {
		return false, reading{}
	}
	if began.Sub(q.ended) > maxQueueGap {
		f.restart(ended)
		return false, reading{}
	}
	// Writes that have waited side by side show only one stop of the disk.
	added := min(ended.Sub(began), ended.Sub(q.ended))
	q.slowTime += added
	q.slowBytes += w.bytes
	q.longest = max(q.longest, added)
	q.ended = ended
	if added < minSlowTime {
		return false, reading{}
	}
	if q.numSlow++; q.numSlow == 1 {
		q.processorWait = f.processorWait()
		q.firstEnded = ended
	}
	length := ended.Sub(q.began)
	if length < minFullTime || q.numSlow < minFullWrites {
		return true, reading{}
	}
	processorShare := (f.processorWait() - q.processorWait).Seconds() / ended.Sub(q.firstEnded).Seconds()
	// The writes say nothing about the disk's rate if it has stood still, or if a lack of processors can explain them.
	if q.longest <= length/2 && processorShare < maxProcessorShare {
		r.isFull = q.slowTime.Seconds() >= minFullShare*length.Seconds()
		r.rate = work{bytes: q.done.bytes / length.Seconds(), operations: q.done.operations / length.Seconds()}
		r.slowBytesPerSecond = q.slowBytes / q.slowTime.Seconds()
	}
	f.restart(ended)
	return true, r
}

// restart begins a new queue at the end of a slow write.
func (f *finder) restart(now time.Time) { f.queue = queue{began: now, ended: now} }
