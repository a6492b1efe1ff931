package memory

// Pressure says how close the memory that the process really uses is to its limit. Claims are estimates, and may miss
// something. The pressure does not.
type Pressure int32

const (
	// PressureNone means that at least half of the memory is free.
	PressureNone Pressure = iota
	// PressureSome means that less than half is free. A client that has more than its share gets no more.
	PressureSome
	// PressureHigh means that the limit is near. Only small work starts.
	PressureHigh
	// PressureCritical means that the process will be killed unless calls end.
	PressureCritical
)

// Pressure returns what SetPressure has last set.
func (b *Budget) Pressure() Pressure { return Pressure(b.pressure.Load()) }

// SetPressure records a measurement of the memory in use.
func (b *Budget) SetPressure(p Pressure) {
	if Pressure(b.pressure.Swap(int32(p))) <= p {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mayGrant = true
	b.grantLocked()
}

// smallBytesUnder returns the ceiling of each kind of claim under a high or a critical pressure. Watches get half of it.
func (b *Budget) smallBytesUnder(p Pressure, isWatch bool) int {
	bytes := b.totalBytes / 4
	if p == PressureCritical {
		bytes /= 4
	}
	if isWatch {
		bytes /= 2
	}
	return bytes
}
