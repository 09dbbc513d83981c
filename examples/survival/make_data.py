"""Writes `patients.csv` and `test.csv`: synthetic patients whose hazard rises with age and stage."""

import csv
import math
import random

LOG_HAZARD_RATIOS = {"I": -0.8, "II": 0.0, "III": 0.8}

generator = random.Random(0)
for name, numbers in (("patients.csv", range(2000)), ("test.csv", range(2000, 3000))):
    with open(name, "w", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["patient_id", "age", "stage", "days", "died"])
        for number in numbers:
            age, stage = generator.randint(40, 89), generator.choice(list(LOG_HAZARD_RATIOS))
            death = generator.expovariate(math.exp((age - 65) / 20 + LOG_HAZARD_RATIOS[stage]) / 1500)
            last_contact = generator.uniform(0, 1000)
            writer.writerow(
                [f"P{number}", age, stage, round(min(death, last_contact)), int(death < last_contact)]
            )
