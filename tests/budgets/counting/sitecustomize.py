"""With this folder in PYTHONPATH, a process counts its Python calls from one SIGUSR2 to the next.

It answers the first signal with an empty file $COUNTED_CALLS, and the second with the counts in it, as JSON.
"""

import cProfile
import json
import os
import signal
from collections import Counter

profiles = []


def switch(number, frame):
    counts = Counter()
    if profiles:
        profile = profiles.pop()
        profile.disable()
        for entry in profile.getstats():
            if not isinstance(entry.code, str):
                counts[f"{entry.code.co_filename}:{entry.code.co_qualname}"] += entry.callcount
    else:
        profiles.append(cProfile.Profile())
        profiles[0].enable()
    path = os.environ["COUNTED_CALLS"]
    with open(f"{path}.new", "w") as file:
        json.dump(counts, file)
    os.rename(f"{path}.new", path)


signal.signal(signal.SIGUSR2, switch)
